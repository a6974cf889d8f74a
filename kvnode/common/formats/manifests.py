"""Kubernetes ConfigMaps and Secrets, handwritten or from ``kubectl get -o yaml``."""

import base64
import re
from binascii import Error as Base64Error
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from kvnode.common.formats.items import Item, text_item, within_limit

KINDS: Final = ("ConfigMap", "Secret")
_NAME: Final = re.compile(r"(?!\.\.)(?!\.$)[-._a-zA-Z0-9]{1,253}")


def is_manifest(document: Any) -> bool:
    """Whether a document is a Kubernetes object."""
    return isinstance(document, dict) and {"apiVersion", "kind"} <= document.keys()


def has_entries(document: Any) -> bool:
    """Whether a document is a ConfigMap, a Secret or a list that may contain them."""
    return is_manifest(document) and str(document["kind"]).removesuffix("List") in ("", *KINDS)


def parse(documents: Sequence[Any]) -> list[Item]:
    """Return the entries of ConfigMaps and Secrets.

    With a single object, the keys are the entries' names. With several, they are ``object/entry``.

    Raises:
        ValueError: An object is of another kind, or an entry is invalid.
    """
    objects = [found for document in documents for found in _objects(document)]
    if not objects:
        raise ValueError("no ConfigMap or Secret found")
    found: dict[str, Item] = {}
    for item in within_limit(_all_entries(objects)):
        if item.key in found:
            raise ValueError(f"{item.key} appears twice")
        found[item.key] = item
    return list(found.values())


def _all_entries(objects: Sequence[Mapping[str, Any]]) -> Iterator[Item]:
    for each in objects:
        name = _name(each)
        if len(objects) > 1 and not name:
            raise ValueError("one of several objects has no metadata.name")
        yield from _entries(each, f"{name}/" if len(objects) > 1 else "")


def _objects(document: Any) -> Iterator[Mapping[str, Any]]:
    if not is_manifest(document):
        raise ValueError("the file mixes Kubernetes objects with other documents; see --document")
    kind = document["kind"]
    if kind in KINDS:
        yield document
    elif str(kind).endswith("List"):
        items = document.get("items") or []
        if not isinstance(items, list):
            raise ValueError("items is not a list")
        for inner in items:
            # The API omits these two fields in lists of a single kind.
            outer = {"apiVersion": "v1", "kind": str(kind).removesuffix("List")}
            yield from _objects(outer | _mapping("one of items", inner))
    else:
        raise ValueError(
            f"{kind} {_name(document)} is neither a ConfigMap nor a Secret; choose other documents "
            "with --document, or import its fields with --format yaml"
        )


def _name(document: Mapping[str, Any]) -> str:
    return str(_mapping("metadata", document.get("metadata")).get("name") or "")


def _mapping(where: str, value: Any) -> dict[str, Any]:
    mapping = value or {}
    if not isinstance(mapping, dict) or not all(isinstance(name, str) for name in mapping):
        raise ValueError(f"{where} is not an object with string keys")
    return mapping


def _strings(where: str, value: Any) -> dict[str, Any]:
    """Return a mapping of entries. As in the API server, one without a value is empty."""
    return {name: "" if text is None else text for name, text in _mapping(where, value).items()}


def _entries(each: Mapping[str, Any], prefix: str) -> Iterator[Item]:
    is_secret = each["kind"] == "Secret"
    plain, coded = ("stringData", "data") if is_secret else ("data", "binaryData")
    texts, encoded = _strings(plain, each.get(plain)), _strings(coded, each.get(coded))
    for name, value in encoded.items():
        if is_secret and name in texts:
            continue  # stringData takes precedence, as in the API server
        try:
            yield Item(f"{prefix}{name}", base64.b64decode("".join(value.split()), validate=True))
        except Base64Error, AttributeError, ValueError:
            raise ValueError(f"{prefix}{name}: the value is not valid base64") from None
    for name, value in texts.items():
        if not isinstance(value, str):
            raise ValueError(f"{prefix}{name}: the value is not a string")  # noqa: TRY004
        yield text_item(f"{prefix}{name}", value)


def build(items: Sequence[Item], kind: str, name: str) -> dict[str, Any]:
    """Build a ConfigMap or a Secret. Items whose keys are not valid entry names are omitted."""
    texts: dict[str, str] = {}
    encoded: dict[str, str] = {}
    for item in items:
        if not _NAME.fullmatch(item.key):
            continue
        text = None if kind == "Secret" else _text(item.value)
        if text is None:
            encoded[item.key] = base64.b64encode(item.value).decode()
        else:
            texts[item.key] = text
    parts = {"data": encoded} if kind == "Secret" else {"data": texts, "binaryData": encoded}
    name = re.sub(r"[^a-z0-9]+", "-", name.lower()).strip("-")[:253] or "kvnode"
    head = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}}
    return head | {part: entries for part, entries in parts.items() if entries}


def _text(value: bytes) -> str | None:
    try:
        return value.decode()
    except UnicodeDecodeError:
        return None
