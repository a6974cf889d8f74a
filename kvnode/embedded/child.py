"""The main module of an embedded node's process: ``kvnode agent`` with status reports for its parent.

The only argument is the parent's process ID.
"""

from __future__ import annotations

import asyncio
import ctypes
import json
import os
import signal
import sys
import time
from contextlib import suppress
from functools import partial
from typing import Final

from kvnode.agent import run_agent
from kvnode.config import load
from kvnode.embedded.process import FLAGS_VARIABLE, StatusReport
from kvnode.errors import KvnodeError
from kvnode.process import signals
from kvnode.replica.futures import catch_up
from kvnode.replica.replica import Replica

_PR_SET_PDEATHSIG: Final = 1
_VALID_FRACTION: Final = 0.8
"""The part of the election timeout for which a report holds. The rest covers ticks and clock drift."""


def main() -> int:
    """Run the node until it is stopped or its parent dies, and return the exit code."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL), 0, 0, 0)
    _exit_if_orphaned()
    os.set_blocking(2, False)  # an application that does not read the pipe must not block the node
    read = partial(load, json.loads(os.environ[FLAGS_VARIABLE]), os.environ)
    with signals.held():
        return run_agent(read(), read, _report_status)


def _exit_if_orphaned() -> None:
    if os.getppid() != int(sys.argv[1]):
        os._exit(1)


async def _report_status(replica: Replica, http_port: int) -> None:
    """Write a ``StatusReport`` at every heartbeat. A leader has a quorum confirm its role first.

    A follower does not vote for an election timeout after it has heard from the leader, which limits how
    long a report is valid.
    """
    # The node may execute itself again, and must then use the same port.
    flags = [*json.loads(os.environ[FLAGS_VARIABLE]), f"--http-port={http_port}"]
    os.environ[FLAGS_VARIABLE] = json.dumps(flags)
    valid_s = replica.settings.election_timeout_ms / 1000 * _VALID_FRACTION
    while True:
        _exit_if_orphaned()
        began, is_confirmed = time.monotonic(), False
        if replica.is_leader:
            with suppress(KvnodeError, TimeoutError):
                async with asyncio.timeout(valid_s):
                    await catch_up(replica)
                is_confirmed = True
        is_leader = replica.is_leader and is_confirmed
        leader = replica.status().leader_address if is_leader == replica.is_leader else ""
        report = {"status_report": StatusReport(http_port, leader, is_leader, began + valid_s)}
        with suppress(OSError):  # the pipe is full
            os.write(2, json.dumps(report).encode() + b"\n")
        await asyncio.sleep(replica.settings.heartbeat_ms / 1000)


if __name__ == "__main__":
    sys.exit(main())
