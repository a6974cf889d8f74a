"""Detects the format of a file, and reads and writes items in every supported format."""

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


class FileFormat(StrEnum):
    """The supported file formats."""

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
    ".json": FileFormat.json,
    ".yaml": FileFormat.yaml,
    ".yml": FileFormat.yaml,
    ".toml": FileFormat.toml,
    ".ini": FileFormat.ini,
    ".properties": FileFormat.properties,
    ".env": FileFormat.env,
}
_HEADER: Final = re.compile(r"\[[^\[\]{},]+\][ \t]*(\n|$)")
"""A section header in INI or TOML."""
_COLON: Final = re.compile(r"^[^\n=#;!\[]*:([ \t]|$)", re.MULTILINE)
"""A ``name: value`` line, which indicates YAML."""


# -- reading ------------------------------------------------------------------------------------------


def read(content: bytes, name: str = "", form: FileFormat | None = None) -> list[Item]:
    """Parse a file into keys. UTF-8, UTF-16 and all line endings are accepted.

    Args:
        content: The bytes of the file.
        name: Its name or path, if it has one.
        form: Its format. If None, it is detected from the name, or else from the content.

    Raises:
        ValueError: The file is invalid or ambiguous.
    """
    if form is FileFormat.consul:
        return consul.parse(content)
    text = decode_text(content).replace("\r\n", "\n").replace("\r", "\n")
    if not text.strip():
        raise ValueError("the input is empty")
    form = form or _format_of(PurePath(name).name.lower())
    match form:
        case None:
            return _read_unnamed(content, text)
        case FileFormat.json:
            return _read_json(content, text)
        case FileFormat.yaml | FileFormat.configmap | FileFormat.secret:
            return _read_yaml(text)
        case _:
            return _LINES[form](text)


def _format_of(name: str) -> FileFormat | None:
    if name.startswith(".env"):
        return FileFormat.env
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
        raise ValueError(f"expected one YAML document, found {len(documents)}")
    return trees.flatten(documents[0])


_LINES: Final[Mapping[FileFormat, Callable[[str], list[Item]]]] = {
    FileFormat.toml: lambda text: trees.flatten(trees.load_toml(text)),
    FileFormat.ini: lines.load_ini,
    FileFormat.properties: lines.load_properties,
    FileFormat.env: lines.load_env,
}


def _read_unnamed(content: bytes, text: str) -> list[Item]:
    """Detect the format from the content alone. All formats that parse it must yield the same keys."""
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
    found: dict[FileFormat, list[Item]] = {}
    for form, load in _LINES.items():
        try:
            found[form] = load(text)
        except ValueError:
            continue
    if not found:
        raise ValueError("unrecognized format; specify one with --format to see the parse error")
    if FileFormat.properties in found:
        # In Java, quotes are part of the value. Without a .properties name, treat them as quoting.
        found[FileFormat.properties] = [
            text_item(item.key, lines.unquoted(item.value.decode()))
            for item in found[FileFormat.properties]
        ]
    first, *others = found.values()
    if any(_values(other) != _values(first) for other in others):
        raise ValueError(
            f"the format could be {' or '.join(found)}, with different results; specify one with "
            "--format"
        )
    return first


def _values(items: Sequence[Item]) -> dict[str, bytes]:
    return {item.key: item.value for item in items}


# -- writing ------------------------------------------------------------------------------------------


def write(items: Sequence[Item], form: FileFormat, name: str = "") -> bytes:
    """Serialize items so that ``read`` returns the same keys and values.

    Args:
        items: The keys. Only Consul's format accepts an empty list.
        form: The format. Only Consul's format includes flags.
        name: The name of a ConfigMap or Secret.

    Raises:
        ValueError: The format cannot represent some of the keys. The message names them.
    """
    if form is FileFormat.consul:
        return consul.dump(items)
    written = _round_trip(items, form, name)
    if written is not None:
        return written
    lost = [item.key for item in items if _round_trip([item], form, name) is None]
    shown = ", ".join(lost[:_SHOWN_MAX]) or "these keys together"
    more = f" and {len(lost) - _SHOWN_MAX} more" if len(lost) > _SHOWN_MAX else ""
    raise ValueError(
        f"{form} cannot represent {shown}{more}; the consul format supports every key and value"
    )


def _round_trip(items: Sequence[Item], form: FileFormat, name: str) -> bytes | None:
    """Serialize items, or return None if parsing the result does not give them back."""
    try:
        content = _dump(items, form, name).encode()
        return content if _values(read(content, form=form)) == _values(items) else None
    except ValueError:
        return None


def _dump(items: Sequence[Item], form: FileFormat, name: str) -> str:
    match form:
        case FileFormat.json:
            return trees.dump_json(items)
        case FileFormat.yaml:
            return trees.dump_yaml(trees.nest(items))
        case FileFormat.toml:
            return trees.dump_toml(items)
        case FileFormat.ini:
            return lines.dump_ini(items)
        case FileFormat.properties:
            return lines.dump_properties(items)
        case FileFormat.env:
            return lines.dump_env(items)
        case _:
            kind = "Secret" if form is FileFormat.secret else "ConfigMap"
            return trees.dump_yaml(manifests.build(items, kind, name))
