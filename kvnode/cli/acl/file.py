"""Reads the JSON or YAML file of ``kvnode acl apply``."""

import json
from collections import Counter
from pathlib import Path
from typing import Any, Final, NamedTuple

from kvnode.cli.acl.login_advice import warn_about_reference
from kvnode.cli.acl.text import Item
from kvnode.cli.cluster import quotas
from kvnode.cli.inputs import open_seekable
from kvnode.cli.output import fail, print_message
from kvnode.client.acl import AclKind
from kvnode.common.text.decoding import decode_text, trim

KINDS: Final[dict[str, AclKind]] = {
    "Policies": "policy",
    "Templates": "templated-policy",
    "Roles": "role",
    "Tokens": "token",
    "AuthMethods": "auth-method",
    "BindingRules": "binding-rule",
}
"""The lists of ACL objects in a file, in dependency order."""

_LISTS: Final = {name.lower(): name for name in (*KINDS, "Quotas")}
_BOOLEAN_FIELDS: Final = (
    "local",
    "verboseoidclogging",
    "oidcclientusepkce",
    "useproxy",
    "oidcskipuserinfo",
)
_BOOLEANS: Final = {"true": True, "yes": True, "false": False, "no": False}


class AclFile(NamedTuple):
    """The content of a file."""

    objects: dict[str, list[Item]]
    """The lists of ``KINDS`` that the file has."""
    quotas: dict[str, quotas.Limits]
    """The limits of each prefix."""


def read_acl_file(file: str) -> AclFile:
    """Read a file, or stdin for ``-``. Exits with 2 if it is invalid."""
    with open_seekable(file) as source:
        content = source.read()
    try:
        documents = [_with_files(each) for each in _parse(content, file)]
    except (ValueError, RecursionError) as error:
        fail(f"{file}: {error}", code=2)
    lists: dict[str, list[Item]] = {}
    # An empty file is an error, because --prune would delete everything.
    for document in documents or [None]:
        expected = f"expected an object with {', '.join(_LISTS.values())}"
        if not isinstance(document, dict):
            fail(f"{file}: {expected}", code=2)
        for name, items in document.items():
            if name.lower() not in _LISTS:
                fail(f"{file}: unknown list {name!r}; {expected}", code=2)
            if not isinstance(items, list) or not all(isinstance(item, dict) for item in items):
                fail(f"{file}: {name} is not a list of objects; an empty list is []", code=2)
            lists.setdefault(_LISTS[name.lower()], []).extend(items)
    return AclFile(lists, _quotas(lists.pop("Quotas", []), file))


def _parse(content: bytes, file: str) -> list[Any]:
    """Return the documents of a file. Valid JSON is read as JSON, whatever the file's name."""
    try:
        return [json.loads(content, object_pairs_hook=_last_values)]
    except ValueError as error:
        problem = str(error)
    text, extension = decode_text(content), Path(file).suffix.lower()
    looks_like_json = extension == ".json" or text.lstrip().startswith(("{", "["))
    if looks_like_json and extension not in (".yaml", ".yml"):
        raise ValueError(f"it is not JSON: {problem}")
    from kvnode.common.formats import yaml_format

    return [_typed(document) for document in yaml_format.load(text)]


def _last_values(pairs: list[tuple[str, Any]]) -> Item:
    for name, count in Counter([name for name, _ in pairs]).items():
        if count > 1:
            print_message(
                f"warning: {name!r} appears twice in one object; only the last one counts"
            )
    return dict(pairs)


def _typed(value: Any, field: str = "") -> Any:
    """Convert the booleans of a YAML document. Other scalars stay text, so that a name can be ``007``."""
    if isinstance(value, dict):
        return {str(name): _typed(item, str(name)) for name, item in value.items()}
    if isinstance(value, list):
        return [_typed(item) for item in value]
    if isinstance(value, bytes | set | tuple):
        raise ValueError(f"{field or 'a list'} has a YAML tag; write a plain value")  # noqa: TRY004
    if isinstance(value, str) and field.lower() in _BOOLEAN_FIELDS:
        return _BOOLEANS.get(value.lower(), value)
    return value


def _with_files(value: Any, field: str = "") -> Any:
    """Replace every ``"@/path"`` value with the content of that file."""
    if isinstance(value, dict):
        return {name: _with_files(item, name) for name, item in value.items()}
    if isinstance(value, list):
        return [_with_files(item, field) for item in value]
    if isinstance(value, str) and value.startswith("@/"):
        try:
            text = trim(decode_text(Path(value[1:]).read_bytes()))
        except (OSError, ValueError) as error:
            fail(f"{value[1:]}: {getattr(error, 'strerror', None) or error}", code=2)
        if not text and field.lower() in ("rules", "template"):
            fail(f'{value[1:]} is empty; to have no rules, write {field}: ""', code=2)
        return text
    warn_about_reference(field, value, 'write an absolute path, as in "@/etc/kvnode/secret"')
    return value


def _quotas(items: list[Item], file: str) -> dict[str, quotas.Limits]:
    """Return the limits of each prefix. The usage that ``kvnode quota list -o json`` prints is ignored."""
    found: dict[str, quotas.Limits] = {}
    for item in items:
        fields = {name.lower(): value for name, value in item.items() if value is not None}
        prefix = fields.pop("prefix", None)
        if not isinstance(prefix, str):
            fail(f'{file}: a quota needs a Prefix, which is "" for all keys', code=2)
        where, prefix = f"{file}: the quota of {prefix!r}", prefix.lstrip("/")
        limits: quotas.Limits = {}
        if "maxkeys" in fields:
            count = str(fields.pop("maxkeys"))
            if not (count.isascii() and count.isdigit() and len(count) < 19):
                fail(f"{where}: MaxKeys is {count!r}; write a number such as 10000", code=2)
            limits["keys"] = int(count)
        if "maxbytes" in fields:
            limits["bytes"] = quotas.parse_size(str(fields.pop("maxbytes")), where)
        if not limits or not fields.keys() <= {"keys", "bytes"}:
            fail(f"{where} must have MaxKeys, MaxBytes or both, and no other limits", code=2)
        if found.setdefault(prefix, limits) != limits:
            fail(f"{where} appears twice with different limits", code=2)
    return found
