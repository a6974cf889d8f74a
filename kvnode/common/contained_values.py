"""Finds secrets inside other values, such as a password in a URL. It holds hashes, not the values."""

import json
import re
from hashlib import blake2b
from typing import Final
from urllib.parse import quote_from_bytes

from kvnode.common.scheduling.steps import Steps, finish

_HEAD_BYTES: Final = 6
"""Shorter values, such as ``true`` or a port, occur everywhere."""
_COMMON: Final = frozenset(
    b"enable enabled disable disabled default warning production staging development "
    b"localhost 127.0.0.1 0.0.0.0".split()
)
_ESCAPE: Final = re.compile(rb"(%[0-9A-Fa-f]{2}|\\[nrt]|\\u[0-9A-Fa-f]{4})\Z")
"""An escaped separator of a URL or JSON, whose last character is not part of the next word."""
_ENCODED_BYTES_MAX: Final = 1024
_FEW_HEADS: Final = 16
"""Up to this many, searching for each head is faster than looking up the words of a record."""
_STEP_BYTES: Final = 2048


class ContainedValues:
    """A set of values to search for, indexed by their first bytes."""

    def __init__(self) -> None:
        self._lengths: dict[bytes, set[int]] = {}
        self._words: set[int] = set()
        """The first two 4-byte words of each value. Wherever the value is, one of them has an even offset."""
        self._tails: set[tuple[int, bytes]] = set()
        self._digests: set[bytes] = set()

    def add(self, value: bytes) -> None:
        """Add a value, also as a URL or JSON would escape it, unless it is too common to be a secret."""
        value = value.strip()
        if len(value) < _HEAD_BYTES or value.lower() in _COMMON:
            return
        forms = {value}
        if len(value) <= _ENCODED_BYTES_MAX:
            in_json = json.dumps(value.decode(errors="replace"))[1:-1]
            forms |= {quote_from_bytes(value, safe="").encode(), in_json.encode()}
        for form in forms:
            self._lengths.setdefault(form[:_HEAD_BYTES], set()).add(len(form))
            self._words.update(_words(form[:4]), _words(form[1:5]))
            self._tails.add((len(form), form[-_HEAD_BYTES:]))
            self._digests.add(_digest(form))

    def may_be_in(self, record: bytes) -> bool:
        """Whether ``are_in`` can be true for a part of a record. This is fast."""
        if len(self._lengths) <= _FEW_HEADS:
            return max(map(record.find, self._lengths), default=-1) >= 0
        lacks = self._words.isdisjoint
        return len(record) > _STEP_BYTES or not (
            lacks(_words(record)) and lacks(_words(record[2:]))
        )

    def are_in(self, text: bytes) -> Steps[bool]:
        """Whether a text contains one of the values. Part of a longer number or word does not count."""
        lengths = self._lengths
        for start in range(0, len(text), _STEP_BYTES):
            positions = range(start, min(start + _STEP_BYTES, len(text)))
            for at in [at for at in positions if text[at : at + _HEAD_BYTES] in lengths]:
                for length in lengths[text[at : at + _HEAD_BYTES]]:
                    if self._is_at(text, at, at + length):
                        return True
                    yield
            yield
        return False

    def occur_in(self, text: bytes) -> bool:
        """Like ``are_in``, but without pausing."""
        return self.may_be_in(text) and finish(self.are_in(text))

    def _is_at(self, text: bytes, start: int, end: int) -> bool:
        if (end - start, text[end - _HEAD_BYTES : end]) not in self._tails:
            return False
        found = text[start:end]
        before, after = text[start - 1 : start], text[end : end + 1]
        if _ESCAPE.search(text[max(0, start - 6) : start]):
            before = b""
        if found.isdigit() and (before.isdigit() or after.isdigit()):
            return False
        if found.isalpha() and (before.isalnum() or after.isalnum()):
            return False
        return _digest(found) in self._digests


def _words(data: bytes) -> memoryview:
    return memoryview(data[: len(data) & ~3]).cast("I")


def _digest(value: bytes) -> bytes:
    return blake2b(value, digest_size=16).digest()
