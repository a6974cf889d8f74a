"""JSON, YAML and TOML, whose nested names become keys with slashes."""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import date, time
from typing import Any, Final

from kvnode.formats.items import Item, text_item, within_limit
from kvnode.gocompat.go_json import load_file
from kvnode.limits import IMPORT_KEY, YAML_ALIAS_TEXT, YAML_ALIAS_VALUES
from kvnode.text.toml import parse_toml

KEYS_MAX: Final = 100_000
"""The maximum number of keys in a file. YAML aliases can expand a short file almost without limit."""

Tree = dict[str, Any]
"""Maps names to strings, bytes or subtrees."""


# -- trees and items ----------------------------------------------------------------------------------


def flatten(tree: Any) -> list[Item]:
    """Return the items of a tree. The elements of a list are named by their index, starting at 0.

    Raises:
        ValueError: The document is not a mapping, or has a value that a key cannot represent.
    """
    if not isinstance(tree, dict):
        raise ValueError("expected a mapping at the top level")  # noqa: TRY004
    found: dict[str, Item] = {}
    try:
        for item in within_limit(_leaves("", tree)):
            if item.key in found:
                raise ValueError(f"{item.key} appears twice")
            found[item.key] = item
            if len(found) > KEYS_MAX:
                raise ValueError(f"the file has more than {KEYS_MAX} keys")
    except RecursionError:
        raise ValueError("the document is nested too deeply, or contains itself") from None
    return list(found.values())


def _leaves(key: str, value: Any) -> Iterator[Item]:
    IMPORT_KEY.check(len(key))
    match value:
        case dict() | list() if value:
            pairs = value.items() if isinstance(value, dict) else enumerate(value)
            for name, inner in pairs:
                if name is None or isinstance(name, bytes | tuple):
                    raise ValueError(f"{key or 'the file'} has a name that is not a string")
                yield from _leaves(f"{key}/{name}" if key else str(name), inner)
        case dict() | list():
            raise ValueError(f"{key or 'the file'} is empty, which a key cannot represent")
        case None:
            raise ValueError(f'{key} has no value; an empty one is written as ""')
        case bytes():
            yield Item(key, value)
        case bool():
            yield text_item(key, str(value).lower())
        case date() | time():
            yield text_item(key, value.isoformat())
        case str() | int():
            yield text_item(key, str(value))
        case _:
            raise ValueError(f"{key} is a {type(value).__name__}, which a key cannot represent")


def nest(items: Iterable[Item]) -> Tree:
    """Build a tree from items. Keys under a key that has its own value keep their slashes."""
    top: Tree = {}
    for item in sorted(items):
        inner, rest = top, item.key
        while "/" in rest:
            name, _, below = rest.partition("/")
            if not isinstance(inner.get(name, {}), dict):
                break
            inner, rest = inner.setdefault(name, {}), below
        try:
            inner[rest] = item.value.decode()
        except UnicodeDecodeError:
            inner[rest] = item.value
    return top


# -- JSON ---------------------------------------------------------------------------------------------


def load_json(content: bytes, text: str) -> Any:
    """Parse JSON, keeping numbers as their literal text.

    Raises:
        ValueError: The text is not valid JSON, or repeats a name.
    """
    load_file(content)  # its messages name the line
    return json.loads(text, parse_int=str, parse_float=str, object_pairs_hook=_reject_duplicates)


def _reject_duplicates(pairs: Sequence[tuple[str, Any]]) -> Tree:
    names = dict(pairs)
    if len(names) < len(pairs):
        duplicate = Counter(name for name, _ in pairs).most_common(1)[0][0]
        raise ValueError(f"{duplicate} appears twice")
    return names


def dump_json(items: Sequence[Item]) -> str:
    """Write a JSON tree."""
    return json.dumps(_texts(items), indent=2, ensure_ascii=False) + "\n"


def _texts(items: Sequence[Item]) -> Tree:
    """Build a tree for formats without binary values. Invalid UTF-8 is replaced, so the round trip
    fails.
    """
    return nest(item._replace(value=item.value.decode(errors="replace").encode()) for item in items)


# -- YAML ---------------------------------------------------------------------------------------------


def load_yaml(text: str) -> list[Any]:
    """Parse the documents of a YAML file, keeping numbers, dates and booleans as their literal text.

    Raises:
        ValueError: The text is not valid YAML, repeats a key, or its aliases expand beyond the limits.
    """
    import yaml

    class Loader(getattr(yaml, "CSafeLoader", yaml.SafeLoader)):  # type: ignore[misc]
        """Loads plain scalars as strings."""

    for kind in ("int", "float", "bool", "timestamp", "value"):
        Loader.add_constructor(f"tag:yaml.org,2002:{kind}", Loader.construct_scalar)
    documents = []
    aliases = _AliasMeter()
    try:
        loader = Loader(text)
        while loader.check_node():
            node = loader.get_node()
            _check_names(node, set())
            aliases.measure(node)
            documents.append(loader.construct_document(node))
    except yaml.YAMLError as error:
        mark = getattr(error, "problem_mark", None)
        where = "" if mark is None else f"line {mark.line + 1}: "
        why = getattr(error, "problem", None) or "invalid character"
        if "cannot start any token" in why and "\t" in text:
            why += "; YAML is indented with spaces, not tabs"
        raise ValueError(f"{where}{why}") from None  # the error quotes the line
    except RecursionError:
        raise ValueError("the document is nested too deeply") from None
    return [document for document in documents if document is not None]


class _AliasMeter:
    """Limits what aliases expand to, without expanding them: the parser gives an alias its anchor's node."""

    def __init__(self) -> None:
        self._sizes: dict[Any, tuple[int, int] | None] = {}
        """The expanded size of each visited node; None while its children are measured."""
        self._repeated_values = 0
        self._repeated_text = 0

    def measure(self, node: Any) -> tuple[int, int]:
        """Return the number of values and of characters that a node expands to.

        Raises:
            ValueError: The node contains itself, or the aliases seen so far exceed a limit.
        """
        if node in self._sizes:
            size = self._sizes[node]
            if size is None:
                raise ValueError(f"line {node.start_mark.line + 1}: this value contains itself")
            self._repeated_values += size[0]
            self._repeated_text += size[1]
            YAML_ALIAS_VALUES.check(self._repeated_values)
            YAML_ALIAS_TEXT.check(self._repeated_text)
            return size
        self._sizes[node] = None
        values, characters = 1, 0
        if isinstance(node.value, str):
            characters = len(node.value)
        else:
            for part in node.value:
                for child in part if isinstance(part, tuple) else (part,):
                    more_values, more_characters = self.measure(child)
                    values, characters = values + more_values, characters + more_characters
        self._sizes[node] = values, characters
        return values, characters


def _check_names(node: Any, seen: set[int]) -> None:
    """Reject a mapping with a duplicate key. YAML forbids it, but the parser would keep the last one."""
    if id(node) in seen or isinstance(node.value, str):
        return
    seen.add(id(node))
    names: set[str] = set()
    for part in node.value:
        if not isinstance(part, tuple):
            _check_names(part, seen)
            continue
        name, value = part
        if isinstance(name.value, str):
            if name.value in names:
                raise ValueError(f"line {name.start_mark.line + 1}: {name.value} appears twice")
            names.add(name.value)
        _check_names(value, seen)


def dump_yaml(tree: Tree) -> str:
    """Write a YAML document, with multi-line strings as readable blocks."""
    import yaml

    class Dumper(yaml.SafeDumper):  # type: ignore[misc]
        """Writes multi-line strings as literal blocks."""

    def text(dumper: Any, value: str) -> Any:
        is_block = "\n" in value and not re.search("[\r\t\x85\u2028\u2029]", value)
        style = "|" if is_block else None
        return dumper.represent_scalar("tag:yaml.org,2002:str", value, style=style)

    Dumper.add_representer(str, text)
    return str(yaml.dump(tree, Dumper=Dumper, allow_unicode=True, sort_keys=False, width=2**31))


# -- TOML ---------------------------------------------------------------------------------------------


def load_toml(text: str) -> Tree:
    """Parse TOML, keeping floats as their literal text.

    Raises:
        ValueError: The text is not valid TOML.
    """
    try:
        return parse_toml(text, parse_float=str)
    except RecursionError:
        raise ValueError("the document is nested too deeply") from None


def dump_toml(items: Sequence[Item]) -> str:
    """Write TOML, with a table for each folder."""
    return "\n".join(_tables("", _texts(items))).lstrip() + "\n"


def _tables(path: str, tree: Mapping[str, Any]) -> Iterator[str]:
    values = {name: value for name, value in tree.items() if isinstance(value, str)}
    if path and values:
        yield f"\n[{path}]"
    for name, value in values.items():
        yield f"{_toml_name(name)} = {_toml_text(value)}"
    for name, value in tree.items():
        if name not in values:
            yield from _tables(f"{path}.{_toml_name(name)}" if path else _toml_name(name), value)


def _toml_name(name: str) -> str:
    return name if re.fullmatch(r"[A-Za-z0-9_-]+", name) else _toml_text(name)


def _toml_text(text: str) -> str:
    # TOML accepts JSON's escapes, and also requires one for U+007F.
    return json.dumps(text, ensure_ascii=False).replace("\x7f", "\\u007f")
