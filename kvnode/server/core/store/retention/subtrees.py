"""The order in which writes leave the history: the subtree with the most rows or bytes gives way first.

A subtree is the set of keys with a common prefix, which can end at any byte. For each write to remove, the
search starts at the root and enters the largest subtree at each fork, until all remaining writes have the
same ``EntryChanges.prefix``. Of those it takes the one with the lowest ``Worth``, and then the oldest.

Invariant: a subtree loses nothing while a sibling uses more. With 900 writes in ``shop/jobs/``, 40 in
``shop/config/`` and 60 in ``mail/``, the first 860 to give way are all jobs. A subtree's usage includes its
descendants, and equal siblings alternate, starting with the one that has the oldest write.

The keys directly in a folder form a subtree beside its subfolders. Both are grouped by the length of their
name first. Many random IDs in one folder would otherwise split into small subtrees by their first digits.
``db/`` or ``db_host`` could then be the largest and give way, although the IDs use more in total.
"""

from heapq import heappop, heappush
from typing import Final

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.store.encoding.retention import GAP_BYTES_MAX, common_prefix

_WRITES_PER_STEP: Final = 128
_LENGTHS: Final = [bytes((length + 1,)) for length in range(GAP_BYTES_MAX + 1)]
"""A nonzero byte for each length of a name."""


class EntryChanges:
    """The changes of one entry, which are retained or dropped together.

    Attributes:
        prefix: The common prefix of its keys.
        worth: Its ``Worth``.
    """

    def __init__(self, index: int, key: bytes, worth: int) -> None:
        self.index = index
        self.prefix = key[:GAP_BYTES_MAX]
        self.worth = worth
        self.rows = 0
        self.size = 0
        self._path = b""

    def add(self, key: bytes, size: int) -> None:
        """Count a change."""
        if self.rows and not key.startswith(self.prefix):
            self.prefix = common_prefix(self.prefix, key)
        self.rows += 1
        self.size += size

    def path(self) -> bytes:
        """Return its folders, a zero byte and its name, with their lengths. Valid after the last ``add``."""
        if not self._path:
            names = self.prefix.split(b"/")
            parts = [_LENGTHS[len(name)] + name for name in names]
            parts.insert(-1, b"\0")
            self._path = b"".join(parts)
        return self._path

    def usage(self, by_size: bool) -> int:
        """Return its bytes or its rows."""
        return self.size if by_size else self.rows


class _Subtree:
    """Writes with a common prefix. Its children are built only when one of them must give way."""

    def __init__(self, first: EntryChanges) -> None:
        self.prefix = first.path()
        self.first_index = first.index
        self.usage = 0
        self.writes: list[EntryChanges] = []
        self.children: list[tuple[int, int, _Subtree]] = []
        """A heap that has the largest subtree first, and among equal ones the oldest."""
        self.is_divided = False

    def add(self, write: EntryChanges, by_size: bool) -> None:
        if not write.path().startswith(self.prefix):
            self.prefix = common_prefix(self.prefix, write.path())
        self.first_index = min(self.first_index, write.index)
        self.usage += write.usage(by_size)
        self.writes.append(write)

    def adopt(self, child: _Subtree) -> None:
        if child.usage:
            heappush(self.children, (-child.usage, child.first_index, child))

    def divide(self, by_size: bool) -> Steps[None]:
        self.is_divided = True
        children = yield from _group(self.writes, len(self.prefix) + 1, by_size)
        if len(children) == 1:
            self.writes.sort(key=lambda write: (write.worth, write.index), reverse=True)
            return
        self.writes = []
        for child in children:
            self.adopt(child)


def _group(writes: list[EntryChanges], length: int, by_size: bool) -> Steps[list[_Subtree]]:
    """Return a subtree for each prefix of a length."""
    found: dict[bytes, _Subtree] = {}
    for number, write in enumerate(writes, 1):
        prefix = write.path()[:length]
        subtree = found.get(prefix)
        if subtree is None:
            subtree = found[prefix] = _Subtree(write)
        subtree.add(write, by_size)
        if not number % _WRITES_PER_STEP:
            yield
    return list(found.values())


def first_to_give_way(
    writes: list[EntryChanges], amount: int, *, by_size: bool
) -> Steps[list[EntryChanges]]:
    """Return the writes that give way until an amount of bytes or rows is free, or none is left."""
    chosen: list[EntryChanges] = []
    if amount <= 0 or not writes:
        return chosen
    roots = yield from _group(writes, 0, by_size)
    while amount > 0 and roots[0].usage:
        path = [roots[0]]
        while True:
            if not path[-1].is_divided and len(path[-1].writes) > 1:
                yield from path[-1].divide(by_size)
            if not path[-1].children:
                break
            path.append(heappop(path[-1].children)[2])
        chosen.append(path[-1].writes.pop())
        freed = chosen[-1].usage(by_size)
        amount -= freed
        for depth, subtree in enumerate(path):
            subtree.usage -= freed
            if depth:
                path[depth - 1].adopt(subtree)
        yield
    return chosen
