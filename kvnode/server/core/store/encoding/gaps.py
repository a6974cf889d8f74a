"""Gaps: a summary of limited size of the keys whose changes the history has dropped (decision 0019).

Invariant: each dropped change is covered by a gap whose index is at least that of the change. A wider gap
is therefore always safe, but it makes more reads of the past fail. A gap begins as one key, and gaps merge
only where there are many of them, in the way that affects the fewest other keys:

1. Keys in one folder merge into their common prefix. Such a gap covers only keys of the same lengths, and
   no subfolder. The jobs ``shop/job-<uuid>`` thus affect neither ``shop/price`` nor ``shop/job-types/``.
2. Subfolders merge if a folder has very many, as with ``jobs/<uuid>/state``, or if the first rule is not
   enough. They then merge within the subtree that has the most gaps. From feature level 6 on, such a gap
   covers only subfolders of the same lengths, so ``shop/<uuid>/state`` does not affect ``shop/config/``.

Every node computes the same gaps, so changing these rules or limits needs a feature level.
"""

from collections import Counter
from struct import Struct
from typing import Final

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.features import Feature
from kvnode.server.core.store.encoding.retention import (
    GAP_BYTES_MAX,
    Get,
    common_prefix,
    decode_summary,
    encode_summary,
)

# These three are not Final, because tests could not change them in the compiled build.
TOTAL_MAX = 1024
KEYS_PER_FOLDER_MAX = 256
SUBFOLDERS_MAX = 512
_MERGED_DIVISOR: Final = 8
"""One merge takes at least this fraction of a folder's names. That is more than the hexadecimal IDs with
one first digit, so a queue merges as a whole, and few enough to keep several queues apart.
"""
_HEAD: Final = Struct("<BQQQ")
"""The length of a gap's prefix, and its three numbers. A row has all heads, and then all prefixes."""
_SUBTREE: Final = 0
_SUBFOLDERS: Final = 1 << 61
"""A flag in ``Gap.lengths``, above the bits of the lengths."""
_RARE_DIVISOR: Final = 16
"""Subfolders stay out of a merge if another length is more than this many times as frequent as theirs."""
_KEYS_PER_STEP: Final = 32


def _length_bit(length: int) -> int:
    return 1 << length % 61


class Gap:
    """A set of keys whose changes up to an index may have been dropped.

    Attributes:
        prefix: The start of each of those keys.
        index: The highest index of a dropped change.
        lengths: A bit for each length that a key directly in the prefix's folder may have, or 0 if the gap
            covers the prefix's whole subtree. With ``_SUBFOLDERS``, the bits are instead the lengths of
            the paths of that folder's subfolders, which the gap covers whole.
        widened_at: The index at which the gap came to cover more than the key ``prefix``, or 0.
    """

    def __init__(
        self, prefix: bytes, index: int, lengths: int = _SUBTREE, widened_at: int = 1
    ) -> None:
        self.prefix = prefix
        self.index = index
        self.lengths = lengths
        self.widened_at = widened_at

    def covers(self, key: bytes) -> bool:
        """Whether a key is in the set."""
        if not self.widened_at:
            return key == self.prefix
        if not key.startswith(self.prefix):
            return False
        if self.lengths == _SUBTREE:
            return True
        end = key.find(b"/", len(self.prefix)) + 1
        if self.lengths < _SUBFOLDERS:
            return not end and bool(self.lengths & _length_bit(len(key)))
        return end > 0 and bool(self.lengths & _length_bit(end))

    def covers_subfolders(self) -> bool:
        """Whether the set extends below the folder of its prefix."""
        return self.lengths == _SUBTREE or self.lengths >= _SUBFOLDERS

    def overlaps(self, prefix: bytes) -> bool:
        """Whether the set may have a key under a prefix."""
        return self.prefix.startswith(prefix) or (self.widened_at > 0 and self._extends_to(prefix))

    def _extends_to(self, name: bytes) -> bool:
        return name.startswith(self.prefix) and (
            name.find(b"/", len(self.prefix)) < 0 or self.covers(name)
        )


def read_gaps(get: Get, raw: bytes) -> list[Gap]:
    """Return the gaps in the row ``DELETION_GAPS_KEY`` or ``CHANGE_GAPS_KEY``."""
    row = get(raw)
    if row is None:
        return []
    heads, prefixes = decode_summary(raw, row)
    gaps: list[Gap] = []
    start = 0
    for length, index, lengths, widened_at in _HEAD.iter_unpack(heads):
        gaps.append(Gap(prefixes[start : start + length], index, lengths, widened_at))
        start += length
    return gaps


def _encode_gaps(raw: bytes, gaps: list[Gap]) -> bytes:
    heads = [_HEAD.pack(len(gap.prefix), gap.index, gap.lengths, gap.widened_at) for gap in gaps]
    return encode_summary(raw, (b"".join(heads), b"".join([gap.prefix for gap in gaps])))


class _Folder:
    """The gaps whose prefixes are equal up to their last slash."""

    def __init__(self) -> None:
        self.single: dict[bytes, Gap] = {}
        self.wide: list[Gap] = []
        self.subfolders: dict[bytes, _Folder] = {}
        """The subfolders that have gaps, by their whole path."""
        self.total = 0
        """The number of gaps, including those of the subfolders."""

    def key_gaps(self) -> list[Gap]:
        return [*self.single.values(), *[gap for gap in self.wide if not gap.covers_subfolders()]]

    def subtree_names(self) -> list[bytes]:
        return [*self.subfolders, *[gap.prefix for gap in self.wide if gap.covers_subfolders()]]

    def with_descendants(self) -> list[_Folder]:
        found = [self]
        for folder in found:
            found.extend(folder.subfolders.values())
        return found

    def all_gaps(self) -> list[Gap]:
        found: list[Gap] = []
        for folder in self.with_descendants():
            found.extend(folder.single.values())
            found.extend(folder.wide)
        return found

    def remove(self, gaps: list[Gap]) -> None:
        """Remove gaps of this folder itself, without changing ``total``."""
        for gap in gaps:
            if gap.widened_at:
                self.wide.remove(gap)
            else:
                del self.single[gap.prefix]


class GapTree:
    """The gaps of one row, arranged by folder in order to find, add and merge them."""

    def __init__(self, get: Get, raw: bytes, reach: int, level: int) -> None:
        """Read a row, and omit the gaps up to ``reach``, below which the past cannot be read anyway."""
        self._raw = raw
        self._reach = reach
        self._has_folder_gaps = level >= Feature.FOLDER_GAPS.level
        self._root = _Folder()
        for gap in read_gaps(get, raw):
            if gap.index > reach:
                self._insert(gap, 0)

    def find(self, key: bytes) -> Gap | None:
        """Return the gap that a dropped change of a key would join, or None.

        A gap that was widened before the reach takes no further changes, so that it expires. Otherwise one
        busy key in it would preserve the effect of a single flood forever.
        """
        folder = self._root
        end = 0
        while True:
            for gap in reversed(folder.wide):
                if gap.widened_at > self._reach and gap.covers(key):
                    return gap
            end = key.find(b"/", end) + 1
            if not end:
                return folder.single.get(key)
            subfolder = folder.subfolders.get(key[:end])
            if subfolder is None:
                return None
            folder = subfolder

    def row_with(self, dropped: dict[bytes, int]) -> Steps[bytes]:
        """Add keys, each with the index of its latest dropped change, and return the encoded row."""
        for number, (key, index) in enumerate(dropped.items()):
            gap = self.find(key)
            if gap is not None:
                gap.index = max(gap.index, index)
            elif index > self._reach:
                self._add(key, index)
            if not number % _KEYS_PER_STEP:
                yield
        if self._root.total > TOTAL_MAX:
            yield from self._shrink()
        return _encode_gaps(self._raw, self._root.all_gaps())

    def _add(self, key: bytes, index: int) -> None:
        if len(key) > GAP_BYTES_MAX:
            path = self._insert(Gap(key[:GAP_BYTES_MAX], index, _SUBTREE, index), 0)
        else:
            path = self._insert(Gap(key, index, _length_bit(len(key)), 0), 0)
        if len(path[-1].single) > KEYS_PER_FOLDER_MAX:
            self._merge_keys(path[-1])
        for folder in reversed(path):
            if len(folder.subfolders) > SUBFOLDERS_MAX:
                self._merge_subtrees(folder)

    def _insert(self, gap: Gap, replaced: int) -> list[_Folder]:
        """Add a gap in place of a number of removed ones, and return the folders on its path."""
        path = [self._root]
        end = 0
        while end := gap.prefix.find(b"/", end) + 1:
            subfolders = path[-1].subfolders
            name = gap.prefix[:end]
            if name not in subfolders:
                subfolders[name] = _Folder()
            path.append(subfolders[name])
        if gap.widened_at:
            path[-1].wide.append(gap)
        else:
            path[-1].single[gap.prefix] = gap
        for folder in path:
            folder.total += 1 - replaced
        return path

    def _shrink(self) -> Steps[None]:
        """Merge gaps until their total is within its limit.

        Keys merge further than necessary, because that affects no other folder, and each trim reads all gaps.
        """
        keys_max = KEYS_PER_FOLDER_MAX
        while self._root.total > TOTAL_MAX // 3 and keys_max > 1:
            keys_max //= 2
            for folder in self._root.with_descendants():
                while folder.total > keys_max and len(folder.key_gaps()) > keys_max:
                    self._merge_keys(folder)
                    yield
        while self._root.total > TOTAL_MAX:
            self._merge_subtrees(max(self._largest_path(), key=_likeness_to_queue))
            yield

    def _largest_path(self) -> list[_Folder]:
        """Return the path from the root that always enters the subfolder with the most gaps."""
        path = [self._root]
        while path[-1].subfolders:
            path.append(max(path[-1].subfolders.values(), key=lambda folder: folder.total))
        return path

    def _merge_keys(self, folder: _Folder) -> None:
        gaps = folder.key_gaps()
        prefix = _densest_prefix([gap.prefix for gap in gaps])
        merged = [gap for gap in gaps if gap.prefix.startswith(prefix)]
        folder.remove(merged)
        lengths = 0
        for gap in merged:
            lengths |= gap.lengths
        self._replace(merged, prefix, lengths)

    def _merge_subtrees(self, folder: _Folder) -> None:
        prefix = _densest_prefix(folder.subtree_names())
        if self._has_folder_gaps:
            self._merge_subfolders(folder, prefix)
        else:
            self._merge_whole_prefix(folder, prefix)

    def _merge_subfolders(self, folder: _Folder, prefix: bytes) -> None:
        merged = [
            gap for gap in folder.wide if gap.covers_subfolders() and gap.prefix.startswith(prefix)
        ]
        if any(gap.lengths == _SUBTREE for gap in merged):  # its lengths are unknown
            self._merge_whole_prefix(folder, prefix)
            return
        folder.remove(merged)
        lengths = _SUBFOLDERS
        for gap in merged:
            lengths |= gap.lengths
        names = [name for name in folder.subfolders if name.startswith(prefix)]
        counts = Counter([len(name) for name in names])
        highest = max(counts.values(), default=0)
        for name in names:
            if counts[len(name)] * _RARE_DIVISOR >= highest:
                lengths |= _length_bit(len(name))
                merged += folder.subfolders.pop(name).all_gaps()
        self._replace(merged, prefix, lengths)

    def _merge_whole_prefix(self, folder: _Folder, prefix: bytes) -> None:
        own = [*folder.single.values(), *folder.wide]
        merged = [gap for gap in own if gap.prefix.startswith(prefix)]
        folder.remove(merged)
        for name in list(folder.subfolders):
            if name.startswith(prefix):
                merged += folder.subfolders.pop(name).all_gaps()
        self._replace(merged, prefix, _SUBTREE)

    def _replace(self, merged: list[Gap], prefix: bytes, lengths: int) -> None:
        index = max([gap.index for gap in merged])
        self._insert(Gap(prefix, index, lengths, index), len(merged))


def _likeness_to_queue(folder: _Folder) -> float:
    """Rate a folder by its number of subtrees, divided by their average number of gaps.

    A queue has many subfolders with few gaps each, whereas the folder of all teams has large ones. A folder
    with one subtree has nothing to merge. A path of only such folders holds fewer than ``TOTAL_MAX`` gaps.
    """
    count = len(folder.subtree_names())
    return count * (count - 1) / folder.total


def _densest_prefix(names: list[bytes]) -> bytes:
    """Return the longest prefix of a large group of names, which has at least two.

    Trailing digits are removed, so that the prefix also matches the next values of a counter.
    """
    names = sorted(names)
    distance = max(1, len(names) // _MERGED_DIVISOR)
    shared = [common_prefix(names[at - distance], names[at]) for at in range(distance, len(names))]
    return max(shared, key=len).rstrip(b"0123456789")
