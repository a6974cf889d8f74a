"""Holds the output of a stream until its client reads it, without copying bytes that streams share."""

from collections import deque
from collections.abc import Iterable
from typing import Final

CHUNK_BYTES: Final = 16 * 1024
"""The size of one write to the socket. Each of thousands of streams may hold a copy of this size."""


class StreamBuffer:
    """A queue of byte strings that is read in chunks."""

    def __init__(self) -> None:
        self._pieces: deque[bytes | memoryview] = deque()

    def __bool__(self) -> bool:
        return bool(self._pieces)

    def extend(self, pieces: Iterable[bytes]) -> None:
        """Append references to ``pieces``."""
        self._pieces.extend(pieces)

    def clear(self) -> None:
        """Drop the unread output."""
        self._pieces.clear()

    def take(self) -> bytes:
        """Remove and return up to ``CHUNK_BYTES``."""
        pieces, taken, left = self._pieces, [], CHUNK_BYTES
        while pieces and left:
            piece = pieces.popleft()
            if len(piece) > left:
                pieces.appendleft(memoryview(piece)[left:])
                piece = piece[:left]
            taken.append(piece)
            left -= len(piece)
        return b"".join(taken)
