"""Deletes old copies of a node's data, if the running cluster provably has all of it (RC-51).

A copy may hold the only trace of writes that a recovery or a rollback has lost. The only accepted proof to
the contrary is a *receipt*: a node that its own cluster removes records its last committed entry in the
directory to which its data will move. Such a copy is redundant once the same cluster reports a committed
entry that is at least as recent.

The newest redundant copy is kept for ``old_data_keep_s`` so that an operator can inspect it, unless space
is short. A file in it records the index at which it became redundant, and it is as old as that index (RC-83).
All other copies, including corrupt data (decision 0008), stay until the operator deletes them.

One directory always remains, even if empty. It shows that the volume belonged to a cluster, so the node
must not bootstrap another one.
"""

import json
import math
import shlex
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from kvnode.errors import KvnodeError
from kvnode.server.replication.disk.atomic_file import read_bounded, write_atomically
from kvnode.server.replication.disk.quarantine import QUARANTINE_PREFIX
from kvnode.server.replication.ports import Scheduler
from kvnode.server.replication.space.volume import Trace, Volume

RECEIPT_NAME: Final = "REMOVED"
_DATE_NAME: Final = "REDUNDANT"
_RECEIPT_BYTES_MAX: Final = 4096
INTERVAL_S: Final = 600.0
SHORT_INTERVAL_S: Final = 5.0
"""The interval while space is short."""


class CommittedEntry(NamedTuple):
    """A committed entry of a cluster."""

    cluster_id: str
    term: int
    log_index: int

    def covers(self, other: CommittedEntry) -> bool:
        """Return whether this entry is in the same cluster as ``other``, and is not older."""
        is_recent = self.term >= other.term and self.log_index >= other.log_index
        return self.cluster_id == other.cluster_id and is_recent


def write_receipt(volume: Volume, node_id: str, committed: CommittedEntry) -> None:
    """Record that the node's own cluster has removed it. This call blocks."""
    directory = f"{volume.path}/{QUARANTINE_PREFIX}{node_id}"
    volume.files.mkdir(directory)
    volume.files.sync_dir(volume.path)
    write_atomically(volume.files, directory, RECEIPT_NAME, json.dumps(committed).encode())


class _Outcome(NamedTuple):
    removed: list[str]
    kept: list[str]


class QuarantineCleaner:
    """Deletes redundant copies, and names the others for the operator."""

    def __init__(
        self, volume: Volume, scheduler: Scheduler, trace: Trace, old_upto: Callable[[], float]
    ) -> None:
        """``old_upto`` returns the index up to which quarantined copies have expired."""
        self._volume = volume
        self._scheduler = scheduler
        self._trace = trace
        self._old_upto = old_upto
        self._kept: list[str] = []
        self._is_running = False
        self._due_at = -math.inf
        self._conditions = (False, False)

    @property
    def advice(self) -> str:
        """Names the remaining copies and the command that frees their space; empty if there are none."""
        if not self._kept:
            return ""
        paths = shlex.join(self._kept)
        return (
            f"old data in {paths} takes space, and may hold writes that the cluster lacks; save it "
            f"elsewhere if you need it, then run: find {paths} -mindepth 1 -delete"
        )

    def poll(self, committed: CommittedEntry | None, index: int, *, is_short: bool) -> None:
        """Clean up if the interval has passed or the conditions have changed.

        Args:
            committed: An entry that the running cluster has committed. With None, nothing is deleted.
            index: The store's data index.
            is_short: Whether the current data needs the space.
        """
        now, conditions = self._scheduler.time(), (committed is not None, is_short)
        if self._is_running or (now < self._due_at and conditions == self._conditions):
            return
        self._is_running, self._conditions = True, conditions
        self._due_at = now + (SHORT_INTERVAL_S if is_short else INTERVAL_S)
        old_upto = math.inf if is_short else self._old_upto()
        self._volume.sweeper.submit(partial(self._clean, committed, index, old_upto), self._cleaned)

    def _cleaned(self, outcome: _Outcome | None, error: KvnodeError | None) -> None:
        self._is_running = False
        if outcome is None:
            self._trace("old_data_not_removed", {"error": str(error)})
            return
        self._kept = outcome.kept
        if outcome.removed:
            self._trace("old_data_removed", {"paths": outcome.removed})

    def _clean(self, committed: CommittedEntry | None, index: int, old_upto: float) -> _Outcome:
        files, path = self._volume.files, self._volume.path
        names = [name for name in files.listdir(path) if name.startswith(QUARANTINE_PREFIX)]
        # A directory's modification time is the time at which the last file was moved into it.
        copies = sorted(
            (files.modified_at(directory), directory)
            for name in names
            if files.is_directory(directory := f"{path}/{name}")
        )
        outcome = _Outcome([], [])
        for _, directory in copies:
            is_newest = directory == copies[-1][1]
            if parts := files.listdir(directory):
                if not self._is_redundant(directory, committed) or (
                    is_newest and old_upto < math.inf and self._date(directory, index) > old_upto
                ):
                    outcome.kept.append(directory)
                    continue
                # The receipt goes last, so that an interrupted deletion is resumed.
                for part in sorted(
                    parts, key=lambda name: (name == RECEIPT_NAME, name == _DATE_NAME)
                ):
                    files.remove_tree(f"{directory}/{part}")
                    files.sync_dir(directory)
                outcome.removed.append(directory)
            if not is_newest:
                files.remove_tree(directory)
        return outcome

    def _date(self, directory: str, index: int) -> int:
        """Return the index at which a copy became redundant. If that is not recorded yet, it is ``index``."""
        files, path = self._volume.files, f"{directory}/{_DATE_NAME}"
        if files.exists(path):
            with suppress(ValueError):
                return int(read_bounded(files, path, _RECEIPT_BYTES_MAX))
        write_atomically(files, directory, _DATE_NAME, b"%d" % index)
        return index

    def _is_redundant(self, directory: str, committed: CommittedEntry | None) -> bool:
        files, path = self._volume.files, f"{directory}/{RECEIPT_NAME}"
        if committed is not None and files.exists(path):
            with suppress(ValueError, TypeError):  # a corrupt receipt proves nothing
                receipt = json.loads(read_bounded(files, path, _RECEIPT_BYTES_MAX))
                return committed.covers(CommittedEntry(*receipt))
        return False
