"""Finds out the form of a file, reads it, and writes items in any form."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from enum import StrEnum
from pathlib import PurePath
from typing import Final

from kvnode.formats import consul, lines, manifests, trees
from kvnode.formats.items import Item, text_item
from kvnode.gocompat.go_json import load_file
from kvnode.text.decoding import decode_text

_SHOWN_MAX: Final = 10


class Form(StrEnum):
    """Kinds of files."""

    consul = "consul"
    json = "json"
    yaml = "yaml"
    toml = "toml"
    ini = "ini"
    properties = "properties"
    env = "env"
    configmap = "configmap"
    secret = "secret"


_SUFFIXES: Final = {
    ".json": Form.json, ".yaml": Form.yaml, ".yml": Form.yaml, ".toml": Form.toml, ".ini": Form.ini,
    ".properties": Form.properties, ".env": Form.env,
}  # fmt: skip
_HEADER: Final = re.compile(r"\[[^\[\]{},]+\][ \t]*(\n|$)")
"""The first line of a section."""
_COLON: Final = re.compile(r"^[^\n=#;!\[]*:([ \t]|$)", re.MULTILINE)
"""A line that is YAML's, and not ``name=value``."""


# -- reading ------------------------------------------------------------------------------------------


def read(content: bytes, name: str = "", form: Form | None = None) -> list[Item]:
    """Return the keys in a file, in any encoding and with any line end.

    Args:
        content: The file's bytes.
        name: Its name or path; empty: there is none.
        form: What it is; None: its name says it, or else its content.

    Raises:
        ValueError: It is something else, or can be understood in more than one way.
    """
    if form is Form.consul:
        return consul.parse(content)
    text = decode_text(content).replace("\r\n", "\n").replace("\r", "\n")
    if not text.strip():
        raise ValueError("it is empty")
    form = form or _form_of(PurePath(name).name.lower())
    match form:
        case None:
            return _read_unnamed(content, text)
        case Form.json:
            return _read_json(content, text)
        case Form.yaml | Form.configmap | Form.secret:
            return _read_yaml(text)
        case _:
            return _LINES[form](text)


def _form_of(name: str) -> Form | None:
    if name.startswith(".env"):
        return Form.env
    return _SUFFIXES.get(PurePath(name).suffix)


def _read_json(content: bytes, text: str) -> list[Item]:
    document = load_file(content)
    if isinstance(document, list) or consul.is_entry(document):
        return consul.parse(content)
    tree = trees.load_json(content, text)
    return manifests.parse([tree]) if manifests.is_manifest(tree) else trees.flatten(tree)


def _read_yaml(text: str) -> list[Item]:
    documents = trees.load_yaml(text)
    if any(map(manifests.is_manifest, documents)):
        return manifests.parse(documents)
    if len(documents) != 1:
        raise ValueError(f"there are {len(documents)} documents in it, and not one")
    return trees.flatten(documents[0])


_LINES: Final[Mapping[Form, Callable[[str], list[Item]]]] = {
    Form.toml: lambda text: trees.flatten(trees.load_toml(text)),
    Form.ini: lines.load_ini,
    Form.properties: lines.load_properties,
    Form.env: lines.load_env,
}


def _read_unnamed(content: bytes, text: str) -> list[Item]:
    """Read what only its content describes: every form that fits must lead to the same keys."""
    start = text.lstrip()
    if start[0] in "{[":
        try:
            load_file(content)
        except ValueError:
            if not _HEADER.match(start):
                raise
        else:
            return _read_json(content, text)
    if _COLON.search(text):
        return _read_yaml(text)
    found: dict[Form, list[Item]] = {}
    for form, load in _LINES.items():
        try:
            found[form] = load(text)
        except ValueError:
            continue
    if not found:
        raise ValueError("it is none of the known forms; --format NAME says what is wrong with it")
    if Form.properties in found:
        # To Java, quotes belong to a value. Without a name that says so, they are taken for quotes.
        found[Form.properties] = [
            text_item(item.key, lines.unquoted(item.value.decode()))
            for item in found[Form.properties]
        ]
    first, *others = found.values()
    if any(_values(other) != _values(first) for other in others):
        raise ValueError(
            f"it could be {' or '.join(found)}, which would not give the same; say which by --format"
        )
    return first


def _values(items: Sequence[Item]) -> dict[str, bytes]:
    return {item.key: item.value for item in items}


# -- writing ------------------------------------------------------------------------------------------


def write(items: Sequence[Item], form: Form, name: str = "") -> bytes:
    """Return a file that ``read`` understands as the same keys and values.

    Args:
        items: At least one, unless the form is Consul's.
        form: Only Consul's holds flags.
        name: What a ConfigMap or a Secret is called.

    Raises:
        ValueError: The form cannot hold some of the keys; they are named.
    """
    if form is Form.consul:
        return consul.dump(items)
    written = _written(items, form, name)
    if written is not None:
        return written
    lost = [item.key for item in items if _written([item], form, name) is None]
    shown = ", ".join(lost[:_SHOWN_MAX]) or "these keys together"
    more = f" and {len(lost) - _SHOWN_MAX} more" if len(lost) > _SHOWN_MAX else ""
    raise ValueError(f"{form} cannot hold {shown}{more}; consul holds every key and value")


def _written(items: Sequence[Item], form: Form, name: str) -> bytes | None:
    """Write items and read them again; None if that changes anything."""
    try:
        content = _dump(items, form, name).encode()
        return content if _values(read(content, form=form)) == _values(items) else None
    except ValueError:
        return None


def _dump(items: Sequence[Item], form: Form, name: str) -> str:
    match form:
        case Form.json:
            return trees.dump_json(items)
        case Form.yaml:
            return trees.dump_yaml(trees.nest(items))
        case Form.toml:
            return trees.dump_toml(items)
        case Form.ini:
            return lines.dump_ini(items)
        case Form.properties:
            return lines.dump_properties(items)
        case Form.env:
            return lines.dump_env(items)
        case _:
            kind = "Secret" if form is Form.secret else "ConfigMap"
            return trees.dump_yaml(manifests.build(items, kind, name))
