"""``Item``, the representation of a key that all file formats share."""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from kvnode.common.limits import IMPORT_KEYS


class Item(NamedTuple):
    """One key with its value."""

    key: str
    value: bytes
    flags: int = 0
    """From Consul's JSON format, or the ``trees.Shape`` of a key that needs one."""
    ttl: str = ""
    """A duration such as ``30s``. Only an export has it."""


def within_limit(items: Iterable[Item]) -> Iterator[Item]:
    """Yield items until their keys exceed the limit, and then raise ``LimitError``.

    Every key repeats the names of its sections, so the keys can be far longer than the file.
    """
    total = 0
    for item in items:
        total += len(item.key)
        IMPORT_KEYS.check(total)
        yield item


def text_item(key: str, text: str) -> Item:
    """Return an item whose value is the UTF-8 encoding of a string.

    Raises:
        ValueError: The string contains a lone surrogate, which JSON allows.
    """
    try:
        return Item(key, text.encode())
    except UnicodeEncodeError:
        pass  # not chained, because the exception contains the value
    raise ValueError(f"{key}: the value is not valid Unicode")
