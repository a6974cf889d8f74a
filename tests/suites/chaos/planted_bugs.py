"""Runs a node with a deliberate bug: ``python -m tests.suites.chaos.planted_bugs <bug> agent …``.

The bugs prove that the chaos tests can detect failures. Some are in code that the simulator does not
run, such as a skipped sync, an ignored sync error or a wrong HTTP response.
"""

import sys
from collections.abc import Callable, Mapping
from typing import Any
from unittest import mock

from kvnode.cli.main import main
from kvnode.errors import RemoteProtocolError
from kvnode.server.api.http import errors as http_errors
from kvnode.server.core.raft import read_index, replication, types
from kvnode.server.core.raft.core import Core
from kvnode.server.core.raft.types import Index, NodeId
from kvnode.server.replication.disk import files
from kvnode.server.replication.transport import connection, framing


def _sync_nothing(_fd: int) -> None:
    """Skip the sync, so that data stays in the page cache (violates RC-1)."""


def _confirm_alone(core: Core) -> None:
    """Confirm reads without contacting a quorum (violates RC-30)."""
    while core.open_rounds:
        _, index, reads = core.open_rounds.popleft()
        core.confirmed_reads.append((index, reads))


def _any_one(_voters: object, match_index: Mapping[NodeId, Index]) -> Index:
    """Treat an entry as committed when a single node has it (violates RC-21)."""
    return max(match_index.values())


def _sync_once_more(fd: int) -> None:
    """Retry a failed sync, which then succeeds although the data is lost (violates RC-8)."""
    for last in (False, True):
        try:
            _real_sync(fd)
        except OSError:
            if last:
                raise
        else:
            return


_real_sync = files._sync_data


def _deny_unknown(error: BaseException, *, write: bool) -> tuple[int, str, bool]:
    """Report a write with an unknown outcome as having had no effect (violates RC-58)."""
    del write
    return _real_describe(error, write=False)


_real_describe = http_errors._describe


def _refuse_poison(body: memoryview) -> tuple[Any, ...]:
    """Reject every Raft frame that contains "poison", for a reason unknown to the leader."""
    frame = _real_unpack(body)
    if frame[0] == framing.RAFT and b"poison" in bytes(body):
        raise RemoteProtocolError("poison")
    return frame


def _refuse_poison_and_snapshots(body: memoryview) -> tuple[Any, ...]:
    """Reject snapshots as well as "poison" frames, so that the follower can never catch up."""
    frame = _refuse_poison(body)
    if frame[0] == framing.SNAPSHOT_BEGIN:
        raise RemoteProtocolError("a snapshot")
    return frame


_real_unpack = framing.unpack_frame


def _set(owner: object, name: str, value: object) -> Callable[[], object]:
    return lambda: mock.patch.object(owner, name, value).start()


BUGS: dict[str, Callable[[], object]] = {
    "sync_nothing": _set(files, "_sync_data", _sync_nothing),
    "sync_once_more": _set(files, "_sync_data", _sync_once_more),
    "confirm_alone": _set(read_index, "confirm_rounds", _confirm_alone),
    "commit_alone": _set(replication, "majority_index", _any_one),
    "deny_unknown": _set(http_errors, "_describe", _deny_unknown),
    "list_one_removal": _set(types, "REMOVED_MAX", 1),
    "refuse_poison": _set(connection, "unpack_frame", _refuse_poison),
    "refuse_poison_and_snapshots": _set(connection, "unpack_frame", _refuse_poison_and_snapshots),
}


if __name__ == "__main__":
    BUGS[sys.argv.pop(1)]()
    main()
