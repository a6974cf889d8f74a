"""The main module of an embedded node's process: ``kvnode agent`` under the control of its parent.

The only argument is the number of seconds for which the parent of a leader may be silent.
"""

import asyncio
import json
import os
import random
import sys
import time
from contextlib import suppress
from functools import partial
from typing import Final

import structlog

from kvnode.common.process.launcher import die_with_parent
from kvnode.embedded.protocol import FLAGS_VARIABLE, STOP, STOP_AFTER_QUORUM, StatusReport
from kvnode.errors import KvnodeError
from kvnode.server.agent.main import run_agent
from kvnode.server.agent.process import Process
from kvnode.server.config import load
from kvnode.server.replication.replica.futures import catch_up
from kvnode.server.replication.replica.replica import Replica

_LOG: Final = structlog.get_logger("kvnode.embedded")
_VALID_FRACTION: Final = 0.8
"""The part of the election timeout for which a report holds. The rest covers ticks and clock drift."""
_TRANSFER_INTERVAL_S: Final = 5.0
"""Limits the rate of leadership transfers if every application is frozen."""


def main() -> int:
    """Run the node until its parent stops it or dies, and return the exit code."""
    os.set_blocking(2, False)  # an application that does not read the pipe must not block the node
    read = partial(load, json.loads(os.environ[FLAGS_VARIABLE]), os.environ)
    parent = _Parent(float(sys.argv[1]))
    return run_agent(read(), read, parent.report_status, parent.control)


class _Parent:
    """The node's connection to the application."""

    def __init__(self, silence_max_s: float) -> None:
        self._silence_max_s = silence_max_s
        self._silent_s = 0.0
        """Counted in reports, so that a pause of the whole machine does not count."""
        self._next_transfer = 0.0

    def control(self, process: Process) -> None:
        """Let the application stop the node. systemd signals both at once, but the node must stop last."""
        asyncio.get_running_loop().add_reader(0, self._receive, process)

    def _receive(self, process: Process) -> None:
        received, self._silent_s = os.read(0, 4096), 0.0
        if not received:  # the application has died, or has executed another program
            os._exit(1)
        if STOP in received or STOP_AFTER_QUORUM in received:
            process.waits_for_majority = STOP_AFTER_QUORUM in received
            process.stop.set()

    async def report_status(self, replica: Replica, http_port: int) -> None:
        """Write a ``StatusReport`` at every heartbeat. A leader has a quorum confirm its role first.

        A follower does not vote for an election timeout after it has heard from the leader, which limits how
        long a report is valid.
        """
        # The node may execute itself again, and must then use the same port.
        flags = [*json.loads(os.environ[FLAGS_VARIABLE]), f"--http-port={http_port}"]
        os.environ[FLAGS_VARIABLE] = json.dumps(flags)
        valid_s = replica.settings.election_timeout_ms / 1000 * _VALID_FRACTION
        interval_s = replica.settings.heartbeat_ms / 1000
        while True:
            if sys.platform != "linux":
                die_with_parent()
            began, is_confirmed = time.monotonic(), False
            if replica.is_leader and self._silent_s > self._silence_max_s:
                self._transfer_leadership(replica, began)
            elif replica.is_leader:
                with suppress(KvnodeError, TimeoutError):
                    async with asyncio.timeout(valid_s):
                        await catch_up(replica)
                    is_confirmed = True
            is_leader = replica.is_leader and is_confirmed
            leader = replica.status().leader_address if is_leader == replica.is_leader else ""
            report = {"status_report": StatusReport(http_port, leader, is_leader, began + valid_s)}
            with suppress(OSError):  # the pipe is full
                os.write(2, json.dumps(report).encode() + b"\n")
            self._silent_s += interval_s
            await asyncio.sleep(interval_s)

    def _transfer_leadership(self, replica: Replica, now: float) -> None:
        raft = replica.raft
        others = [*(raft.membership.voters & raft.reachable()) - {raft.id}]
        if others and now >= self._next_transfer:
            self._next_transfer = now + _TRANSFER_INTERVAL_S
            _LOG.warning("application_frozen", silent_s=round(self._silent_s, 1))
            # With a fixed choice, two frozen applications could pass the leadership back and forth.
            replica.transfer_leadership(random.choice(others), lambda _leader, _error: None)


if __name__ == "__main__":
    sys.exit(main())
