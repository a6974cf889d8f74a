"""Converts between trees, the nested mappings and lists of JSON, YAML and TOML, and keys with slashes.

Keys alone cannot tell a list from a mapping with the names 0 and 1, or ``a/b: x`` from ``a: {b: x}``. The
rarer reading is recorded as a *shape* in the key's flags. Ordinary keys have no flags.
"""

import json
import re
from collections.abc import Iterable, Iterator, Sequence
from datetime import date, time
from functools import reduce
from typing import Any, Final, NamedTuple, Self

from kvnode.common.formats.items import Item, text_item, within_limit
from kvnode.common.formats.names import escape, unescape
from kvnode.common.limits import DOCUMENT_KEYS, IMPORT_KEY

Tree = dict[Any, Any]
"""Maps names to scalars, lists or subtrees."""

_SHAPE_TAG: Final = 0x6B76
"""The bits above a shape, which distinguish it from an application's flags. The total is below 2^53."""
_MASK: Final = 0xFFFF
_PLACEHOLDERS: Final = {b"": "null", b"[]": "[]", b"{}": "{}"}
"""The values that stand for null and for empty collections, and their JSON."""
_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]{0,14})(\.[0-9]+)?")
"""Limited to the integers that a double represents exactly."""


class CapitalizedBoolean(str):
    """A spelling such as ``True``, which is a boolean in every version of YAML but not in JSON or TOML."""

    __slots__ = ()


class Document(list[Item]):
    """The items of a YAML, TOML or JSON document, with the tree that they came from."""

    tree: Tree


class Shape(NamedTuple):
    """How a key was written in its file. Bit 0 of a mask is the key's last segment; 16 are recorded."""

    joined: int = 0
    """The segments that continue the previous segment's name."""
    named: int = 0
    """The segments that look like list indexes, but are names in a mapping."""
    is_placeholder: bool = False
    """Whether the value stands for null, an empty list or an empty mapping."""
    is_bare: bool = False
    """Whether the name stood alone in an ``.ini`` file, as ``skip-networking`` does."""

    @classmethod
    def of(cls, flags: int) -> Self:
        """Decode a key's flags. An application's own flags give the default shape."""
        if flags >> 36 != _SHAPE_TAG:
            return cls()
        return cls(flags & _MASK, flags >> 16 & _MASK, bool(flags >> 32 & 1), bool(flags >> 33 & 1))

    @property
    def flags(self) -> int:
        """The flags that record this shape: 0 for the default."""
        bits = self.joined | self.named << 16 | self.is_placeholder << 32 | self.is_bare << 33
        return bits and _SHAPE_TAG << 36 | bits

    def below(self, name: str, *, is_named: bool) -> Shape:
        """Return the shape after a name is appended to the key."""
        slashes = name.count("/")
        joined = self.joined << slashes + 1 | (1 << slashes) - 1
        return Shape(joined & _MASK, (self.named << slashes + 1 | is_named) & _MASK)


# -- trees to items -----------------------------------------------------------------------------------


def flatten(tree: Any) -> Document:
    """Return the items of a tree. The elements of a list are named by their index, starting at 0.

    Raises:
        ValueError: The document is not a mapping, or has a value that a key cannot represent.
    """
    if not isinstance(tree, dict):
        raise ValueError("expected a mapping at the top level")  # noqa: TRY004
    found: dict[str, Item] = {}
    for item in within_limit(_children("", tree, Shape())):
        if item.key in found:
            raise ValueError(f"{item.key} appears twice")
        found[item.key] = item
        DOCUMENT_KEYS.check_partial(len(found))
    document = Document(found.values())
    document.tree = tree
    return document


def _children(prefix: str, parent: Tree | list[Any], shape: Shape) -> Iterator[Item]:
    is_named = bool(prefix) and isinstance(parent, dict) and _is_numbered(parent)
    for name, value in parent.items() if isinstance(parent, dict) else enumerate(parent):
        if name is None or isinstance(name, bytes | tuple):
            raise ValueError(f"{prefix or 'the file'} has a name that is not a string; quote it")
        is_last = not (isinstance(value, dict | list) and value)
        escaped = escape(str(name), is_last=is_last)
        key, inner = prefix + escaped, shape.below(escaped, is_named=is_named)
        IMPORT_KEY.check(len(key))
        if is_last:
            is_placeholder = value is None or isinstance(value, dict | list)
            flags = inner._replace(is_placeholder=is_placeholder).flags
            yield _leaf(key, value)._replace(flags=flags)
        else:
            yield from _children(f"{key}/", value, inner)


def _leaf(key: str, value: Any) -> Item:
    match value:
        case None:
            return Item(key, b"")
        case bytes():
            return Item(key, value)
        case bool() | dict() | list():
            return text_item(key, json.dumps(value))
        case date() | time():
            return text_item(key, value.isoformat())
        case str() | int():
            return text_item(key, str(value))
        case _:
            raise ValueError(f"{key} is a {type(value).__name__}, which a key cannot represent")


def _is_numbered(tree: Tree) -> bool:
    return bool(tree) and all(str(index) in tree for index in range(len(tree)))


def merge(earlier: Any, later: Any) -> Any:
    """Merge two documents. Mappings are combined; any other value, including a list, is replaced."""
    if not (isinstance(earlier, dict) and isinstance(later, dict)):
        return later
    return earlier | {name: merge(earlier.get(name), value) for name, value in later.items()}


def combine(inputs: Sequence[Sequence[Item]]) -> list[Item]:
    """Return the items of several inputs, of which later ones override earlier ones.

    Documents are combined by ``merge``, so a list replaces another as a whole. All else is combined by key.

    Raises:
        ValueError: The merged documents spell one key in two ways, or have too many keys.
    """
    documents = [items.tree for items in inputs if isinstance(items, Document)]
    latest = {item.key: (item, isinstance(items, Document)) for items in inputs for item in items}
    if len(documents) < 2:
        return [item for item, _ in latest.values()]
    merged = {item.key: item for item in flatten(reduce(merge, documents))}
    return [
        merged[key] if is_merged else item
        for key, (item, is_merged) in latest.items()
        if key in merged or not is_merged
    ]


def list_keys(inputs: Sequence[Sequence[Item]]) -> set[str]:
    """Return the keys of the outermost lists in the merged documents among some inputs."""

    def lists_in(tree: Tree, prefix: str) -> Iterator[str]:
        for name, value in tree.items():
            key = prefix + escape(str(name), is_last=False)
            if isinstance(value, list):
                yield key
            elif isinstance(value, dict):
                yield from lists_in(value, f"{key}/")

    documents = [items.tree for items in inputs if isinstance(items, Document)]
    return set(lists_in(reduce(merge, documents, {}), ""))


# -- items to trees -----------------------------------------------------------------------------------


def without_filled_placeholders(items: Sequence[Item]) -> list[Item]:
    """Omit the placeholder of an empty collection that has since received elements."""
    placeholders = {item.key for item in items if is_placeholder(item)}
    if not placeholders:
        return list(items)
    parents = {item.key[: slash.start()] for item in items for slash in re.finditer("/", item.key)}
    filled = placeholders & parents
    return [item for item in items if item.key not in filled]


def is_placeholder(item: Item) -> bool:
    """Whether an item stands for null or an empty collection."""
    return Shape.of(item.flags).is_placeholder and item.value in _PLACEHOLDERS


def path_of(item: Item) -> list[tuple[str, bool]]:
    """Return the names that lead to an item, each with whether it must stay a name in a mapping."""
    shape, segments = Shape.of(item.flags), item.key.split("/")
    path: list[tuple[str, bool]] = []
    for at, segment in enumerate(segments):
        bit = 1 << min(len(segments) - 1 - at, 16)
        # Earlier releases imported the name /health as an empty segment followed by health.
        if path and (shape.joined & bit or not path[-1][0]):
            path[-1] = (f"{path[-1][0]}/{segment}", True)
        else:
            path.append((segment, bool(shape.named & bit)))
    return [(unescape(name), is_named) for name, is_named in path]


def nest(items: Iterable[Item], *, typed: bool = False, lists: bool = True) -> Tree:
    """Build a tree from items. Keys under a key that has its own value keep their slashes.

    Args:
        items: The keys.
        typed: Convert numbers and booleans, unless that would change their spelling.
        lists: Convert the names 0 to N under one prefix to a list.
    """
    top: Tree = {}
    mappings = {id(top)}
    for item in sorted(items):
        parent, path = top, path_of(item)
        for at, (name, is_named) in enumerate(path):
            if is_named:
                mappings.add(id(parent))
            if at == len(path) - 1 or not isinstance(parent.setdefault(name, {}), dict):
                parent["/".join(name for name, _ in path[at:])] = value_of(item, typed=typed)
                break
            parent = parent[name]
    result: Tree = _with_lists(top, mappings) if lists else top
    return result


def _with_lists(value: Any, mappings: set[int]) -> Any:
    if not isinstance(value, dict):
        return value
    if id(value) not in mappings and _is_numbered(value):
        return [_with_lists(value[str(index)], mappings) for index in range(len(value))]
    return {name: _with_lists(inner, mappings) for name, inner in value.items()}


def value_of(item: Item, *, typed: bool) -> Any:
    """Return an item's value in a tree. ``typed`` is the option of ``nest``."""
    if is_placeholder(item):
        return json.loads(_PLACEHOLDERS[item.value])
    try:
        text = item.value.decode()
    except UnicodeDecodeError:
        return item.value
    if typed and (text in ("true", "false") or _NUMBER.fullmatch(text)):
        value = json.loads(text)
        if json.dumps(value) == text:
            return value
    if typed and text in ("True", "False", "TRUE", "FALSE"):
        return CapitalizedBoolean(text)
    return text
