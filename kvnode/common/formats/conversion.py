"""Detects the format of a file, and reads and writes items in every supported format."""

import re
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from enum import StrEnum
from functools import reduce
from pathlib import PurePath
from typing import Any, Final

from kvnode.common.formats import (
    consul,
    env,
    ini,
    json_format,
    manifests,
    properties,
    toml_format,
    trees,
    yaml_format,
)
from kvnode.common.formats.items import Item, text_item
from kvnode.common.formats.names import is_addressable
from kvnode.common.formats.options import AmbiguousInput, ReadOptions, Variables
from kvnode.common.formats.spellings import check_spellings
from kvnode.common.limits import DOCUMENT
from kvnode.common.text.decoding import decode_text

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
    dotenv = "dotenv"
    shell = "shell"
    configmap = "configmap"
    secret = "secret"


_SUFFIXES: Final = {
    ".json": FileFormat.json,
    ".jsonc": FileFormat.json,
    ".yaml": FileFormat.yaml,
    ".yml": FileFormat.yaml,
    ".toml": FileFormat.toml,
    ".ini": FileFormat.ini,
    ".properties": FileFormat.properties,
    ".env": FileFormat.env,
}
_HEADER: Final = re.compile(r"\[\[?[^\[\]{},]+\]\]?[ \t]*([;#].*)?(\n|$)")
"""A section header in INI or TOML."""
_COLON: Final = re.compile(r"^[^\n=#;!\[]*:([ \t]|$)", re.MULTILINE)
"""A ``name: value`` line, which indicates YAML unless the file begins with a section header."""
_EXPORT: Final = re.compile(r"\s*\[\s*\{")
_PLAIN_EXPORT: Final = re.compile(_EXPORT.pattern.encode())
_NO_OPTIONS: Final = ReadOptions()


# -- reading ------------------------------------------------------------------------------------------


def read(
    content: bytes,
    name: str = "",
    form: FileFormat | None = None,
    options: ReadOptions = _NO_OPTIONS,
) -> list[Item]:
    """Parse a file into keys. UTF-8, UTF-16 and all line endings are accepted.

    Args:
        content: The bytes of the file.
        name: Its name or path, if it has one.
        form: Its format. If None, it is detected from the name, or else from the content.
        options: The choices for an ambiguous file.

    Raises:
        ValueError: The file is invalid or ambiguous.
    """
    if form is FileFormat.consul:
        return consul.parse(content)
    is_tree = form in TREE_FORMATS
    form = form or _format_of(PurePath(name).name.lower())
    if form in (None, FileFormat.json) and _PLAIN_EXPORT.match(content):
        with suppress(ValueError):  # this saves several copies of a large file
            return consul.parse(content)
    text = decode_text(content)
    if not _EXPORT.match(text):
        DOCUMENT.check(len(content))
    text = text.replace("\r\n", "\n").replace("\r", "\n")
    if form in (None, FileFormat.json) and not text.strip():
        raise ValueError("the input is empty")  # more likely a failed export than a configuration
    try:
        match form:
            case None:
                return _read_unnamed(text, options)
            case FileFormat.json:
                return _read_json(text, options, is_tree=is_tree)
            case FileFormat.yaml | FileFormat.configmap | FileFormat.secret:
                return _read_documents(yaml_format.load(text), options, is_tree=is_tree)
            case FileFormat.dotenv | FileFormat.shell:
                return env.load(text, options)
            case _:
                return _LINE_READERS[form](text, options)
    except RecursionError:
        raise ValueError("the document is nested too deeply") from None


def _format_of(name: str) -> FileFormat | None:
    if name.startswith(".env"):
        return FileFormat.env
    return _SUFFIXES.get(PurePath(name).suffix)


def _read_json(text: str, options: ReadOptions, *, is_tree: bool = False) -> list[Item]:
    if text.lstrip().startswith("["):
        with suppress(ValueError):  # an export has no comments, and searching for them is slow
            return consul.parse(text.encode())
    text = json_format.to_standard(text)
    if text.lstrip().startswith("["):
        return consul.parse(text.encode())
    document = json_format.load(text)
    if consul.is_entry(document):
        return consul.parse(text.encode())
    if (
        not is_tree
        and isinstance(document, dict)
        and {*map(str.lower, document)} == {"key", "value"}
    ):
        options.warn("key and value are imported as two keys; for an export, use --format consul")
    if _is_etcd_response(document):
        options.warn(
            "this looks like the output of etcdctl, which is imported as keys such as kvs/0/key; to import "
            'its keys instead, see "Copying the data" in docs/migrating/etcd.md'
        )
    return _read_documents([document], options, is_tree=is_tree)


def _is_etcd_response(document: Any) -> bool:
    match document:
        case {"header": {"revision": _}, "kvs": [{"key": _}, *_]}:
            return True
        case _:
            return False


def _read_documents(
    documents: Sequence[Any], options: ReadOptions, *, is_tree: bool = False
) -> list[Item]:
    """Return the entries of Kubernetes objects, or else the keys of the chosen documents.

    With ``is_tree``, an object that is neither a ConfigMap nor a Secret is an ordinary document.
    """
    is_object = manifests.has_entries if is_tree else manifests.is_manifest
    if options.documents or not any(map(is_object, documents)):
        documents = options.select(documents)
    if any(map(is_object, documents)):
        return manifests.parse(documents)
    if not all(isinstance(document, dict) for document in documents):
        raise ValueError("expected a mapping at the top level")
    merged = trees.flatten(reduce(trees.merge, documents, {}))
    if len(documents) > 1 and not options.force:
        check_spellings(merged, [trees.flatten(document) for document in documents])
    return merged


_LINE_READERS: Final[Mapping[FileFormat, Callable[[str, ReadOptions], list[Item]]]] = {
    FileFormat.toml: lambda text, _: trees.flatten(toml_format.load(text)),
    FileFormat.ini: ini.load,
    FileFormat.properties: properties.load,
    FileFormat.env: env.load,
}


def _read_unnamed(text: str, options: ReadOptions) -> list[Item]:
    """Detect the format from the content alone. All formats that parse it must yield the same keys."""
    start = text.lstrip()
    if start.startswith(("{", "[", "//", "/*")) and not _HEADER.match(start):
        return _read_json(text, options)
    if start.startswith("<"):  # its attributes would pass for name=value lines
        raise ValueError("XML is not supported; to store the file as one value, use kvnode kv put")
    if ini.is_marked(text) or options.ini_dialect:
        return ini.load(text, options)
    if options.variables:
        return env.load(text, options)
    first_line = next(
        (s for line in text.split("\n") if (s := line.strip()) and s[0] not in "#;"), ""
    )
    if _COLON.search(text) and not _HEADER.match(first_line):
        return _read_documents(yaml_format.load(text), options)
    return _read_lines(text, options)


def _read_lines(text: str, options: ReadOptions) -> list[Item]:
    """Try every format of ``name=value`` lines."""
    found: dict[FileFormat, list[Item]] = {}
    ambiguity = ""
    for form, load in {**_LINE_READERS, FileFormat.properties: _read_like_properties}.items():
        warnings: list[str] = []
        try:
            found[form] = load(text, replace(options, warn=warnings.append))
        except AmbiguousInput as error:
            ambiguity = f"if the format is {form}: {error}; otherwise use --format"
            if form is not FileFormat.env:  # only ${NAME} is ordinary text in the other formats
                raise ValueError(ambiguity) from None
            warnings = [ambiguity]
        except ValueError:
            continue
        for warning in warnings:
            options.warn(warning)
    if not found:
        raise ValueError(
            ambiguity or "unrecognized format; specify one with --format to see the parse error"
        )
    first, *others = found.values()
    if any(_values(other) != _values(first) for other in others):
        raise ValueError(
            f"the format could be {' or '.join(found)}, with different results; specify one with "
            "--format"
        )
    return first


def _read_like_properties(text: str, options: ReadOptions) -> list[Item]:
    """In Java, quotes are part of the value. Without a .properties name, treat them as quoting."""
    items = properties.load(text, options, require_separator=True)
    return [text_item(item.key, ini.unquoted(item.value.decode())) for item in items]


def _values(items: Sequence[Item]) -> dict[str, bytes]:
    return {item.key: item.value for item in items}


# -- writing ------------------------------------------------------------------------------------------

_TREE_WRITERS: Final[Mapping[FileFormat, Callable[[trees.Tree], str]]] = {
    FileFormat.json: json_format.dump,
    FileFormat.yaml: yaml_format.dump,
    FileFormat.toml: toml_format.dump,
}
TREE_FORMATS: Final = frozenset(_TREE_WRITERS)
"""The formats that have lists, numbers and booleans."""
_LINE_WRITERS: Final[Mapping[FileFormat, Callable[[Sequence[Item]], str]]] = {
    FileFormat.ini: ini.dump,
    FileFormat.properties: properties.dump,
    FileFormat.env: env.dump_portable,
    FileFormat.dotenv: env.dump_dotenv,
    FileFormat.shell: env.dump_shell,
}


def write(
    items: Sequence[Item],
    form: FileFormat,
    name: str = "",
    *,
    typed: bool = False,
    lists: bool = True,
) -> bytes:
    """Serialize items so that ``read`` returns the same keys and values.

    Args:
        items: The keys.
        form: The format. Only Consul's format includes flags.
        name: The name of a ConfigMap or Secret.
        typed: Write numbers and booleans without quotes, in one of ``TREE_FORMATS``.
        lists: Write keys that are numbered from 0 as a list, in those formats.

    Raises:
        ValueError: The format cannot represent some of the keys. The message names them.
    """
    if form is FileFormat.consul:
        return consul.dump(items)
    items = trees.without_filled_placeholders(items)
    written = _round_trip(items, form, name, typed=typed, lists=lists)
    if written is not None:
        return written
    lost = [item for item in items if _round_trip([item], form, name) is None]
    paths = [tuple(name for name, _ in trees.path_of(item)) for item in items]
    counts = Counter(paths)
    if not lost and len(counts) < len(items):
        same = [item for item, path in zip(items, paths, strict=True) if counts[path] > 1]
        raise ValueError(
            f"{_names(same)} would have the same name in {form}; delete the outdated key, or import "
            "the file again with --prune"
        )
    raise ValueError(
        f"{form} cannot represent {_names(lost) or 'these keys together'}; the consul format "
        "supports every key and value"
    )


def export_warnings(items: Sequence[Item], form: FileFormat) -> Iterator[str]:
    """Yield what a successful ``write`` omits, and what some parsers of the format would misread."""
    if flagged := sum(item.flags != trees.Shape.of(item.flags).flags for item in items):
        yield f"this format omits flags, which {flagged} keys have"
    if form in (FileFormat.env, FileFormat.dotenv) and any(b"${" in i.value for i in items):
        yield "python-dotenv expands ${…} even in quotes; load with interpolate=False"
    if form is FileFormat.env and (
        misread := [item for item in items if not env.is_portable(item.value.decode())]
    ):
        yield f"quoted for a shell: {_names(misread)}; for dotenv libraries, use --format dotenv"
    if form is FileFormat.ini and (
        padded := [item for item in items if ini.needs_quotes(item.value.decode())]
    ):
        yield (
            f"values are quoted to keep the whitespace around {_names(padded)}; so is any that looks "
            "quoted or commented, and Python's configparser does not remove quotes"
        )


def _names(items: Sequence[Item]) -> str:
    more = f" and {len(items) - _SHOWN_MAX} more" if len(items) > _SHOWN_MAX else ""
    return ", ".join(item.key for item in items[:_SHOWN_MAX]) + more


def _round_trip(
    items: Sequence[Item], form: FileFormat, name: str, *, typed: bool = False, lists: bool = True
) -> bytes | None:
    """Serialize items, or return None if parsing the result does not give them back."""
    try:
        content = _dump(items, form, name, typed=typed, lists=lists).encode()
        parsed = _values(read(content, form=form, options=ReadOptions(variables=Variables.keep)))
    except ValueError, TypeError, RecursionError:
        return None
    # A key that is not addressable comes back under its escaped name.
    expected = _values([item for item in items if is_addressable(item.key)])
    return content if len(parsed) == len(items) and expected.items() <= parsed.items() else None


def _dump(items: Sequence[Item], form: FileFormat, name: str, *, typed: bool, lists: bool) -> str:
    if form in _TREE_WRITERS:
        return _TREE_WRITERS[form](trees.nest(items, typed=typed, lists=lists))
    if form in _LINE_WRITERS:
        return _LINE_WRITERS[form](items)
    kind = "Secret" if form is FileFormat.secret else "ConfigMap"
    return yaml_format.dump(manifests.build(items, kind, name))
