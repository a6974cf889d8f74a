"""Planted bugs in the size limits of peer messages."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

from kvnode.server.core.raft import replication
from kvnode.server.core.raft.core import Core
from kvnode.server.core.raft.progress import Progress
from tests.suites.simulation.mutant import plant
from tests.suites.simulation.swarm import ABSENCE


@contextmanager
def _by_bytes_only() -> Iterator[None]:
    """The leader limits batches by bytes, but followers reject them by count."""
    real = replication._send_append

    def send_append(core: Core, node: Any, progress: Progress) -> bool:
        object.__setattr__(core.config, "append_entries_max", 1 << 30)
        return real(core, node, progress)

    with (
        mock.patch.object(replication, "_send_append", send_append),
        mock.patch.object(Progress, "lost"),
    ):
        yield


plant(
    "limit messages by bytes only", "RC-68", _by_bytes_only, faults=(ABSENCE,), workloads=("keys",)
)
