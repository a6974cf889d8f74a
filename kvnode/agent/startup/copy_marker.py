"""The file ``COPY``, which keeps a rejected copy out of its cluster while the original is down.

It must not block a volume that rightly replaces the original. These are let through:

- A volume that has changed since, because it was synced again.
- A volume that lacks none of the original's entries, and starts at the original's address. That is the
  successor of a force-deleted pod, which was rejected while the old process was still running.
- A volume that finds only nodes below the original's index. Those are copies too, as after all servers were
  restored from snapshots. Once they have passed that index, the operator has to delete the file.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from kvnode.disk.atomic_file import read_bounded, write_atomically
from kvnode.disk.files import OsFileSystem
from kvnode.errors import KvnodeError

MARKER_NAME: Final = "COPY"
_BYTES_MAX: Final = 1 << 16


class CopyMarker(NamedTuple):
    """The state of a volume and of its original when the volume was rejected. The default blocks nothing."""

    last_index: int = 0
    original_address: str = ""
    original_index: int = 0
    """The original's applied index."""
    addresses: Sequence[str] = ()
    """The addresses of the nodes that reported the original."""

    def applies_to(self, last_index: int) -> bool:
        """Whether the volume was rejected, and has not been synced since."""
        return bool(self.addresses) and last_index == self.last_index

    def blocking_address(
        self, last_index: int, own_address: str, applied_indexes: Mapping[str, int]
    ) -> str:
        """Return an address at which the original's cluster runs, or an empty string if the node may start.

        ``applied_indexes`` has the nodes with this node's cluster ID that have responded, by address.
        """
        is_successor = last_index >= self.original_index and own_address == self.original_address
        if is_successor or not self.applies_to(last_index):
            return ""
        blocking = [
            at for at in self.addresses if applied_indexes.get(at, -1) >= self.original_index
        ]
        return blocking[0] if blocking else ""

    @staticmethod
    def read(directory: str) -> CopyMarker:
        """Return the directory's marker, or the default if it is missing or malformed."""
        try:
            stored = json.loads(
                read_bounded(OsFileSystem(), f"{directory}/{MARKER_NAME}", _BYTES_MAX)
            )
            return CopyMarker(
                int(stored["last_index"]),
                str(stored["original_address"]),
                int(stored["original_index"]),
                [str(address) for address in stored["addresses"]],
            )
        except (KvnodeError, ValueError, LookupError, TypeError, RecursionError):
            return CopyMarker()

    def write(self, directory: str) -> None:
        """Store the marker if the volume allows that. The process exits in any case."""
        with suppress(KvnodeError):
            write_atomically(
                OsFileSystem(), directory, MARKER_NAME, json.dumps(self._asdict()).encode()
            )

    @staticmethod
    def delete(directory: str) -> None:
        """Delete the marker if the volume allows that."""
        with suppress(KvnodeError):
            OsFileSystem().unlink(f"{directory}/{MARKER_NAME}")
