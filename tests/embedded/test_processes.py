"""Embedded nodes in applications that have several workers, or that freeze."""

import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from kvnode.embedded import SyncNode
from tests.support.ports import free_ports
from tests.support.waiting import block_until

pytestmark = pytest.mark.integration


@contextmanager
def leading_application(data_dir: Path, **settings: object) -> Iterator[subprocess.Popen[bytes]]:
    program = (
        "from kvnode.embedded import SyncNode\n"
        f"SyncNode({str(data_dir)!r}, **{settings!r}).start().wait_until_leader()\n"
        "input('leader\\n')"
    )
    command = [sys.executable, "-c", program]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout.readline() == b"leader\n"
            yield process
        finally:
            process.kill()


def test_another_worker_takes_over_a_shared_node(tmp_path: Path) -> None:
    with (
        leading_application(tmp_path, shared=True) as owner,
        SyncNode(tmp_path, shared=True) as node,
    ):
        assert node.client.put("a", "1")
        block_until(lambda: node.leader)
        assert not node.is_leader, "only one worker runs the leader's job"
        owner.kill()
        block_until(lambda: node.is_leader)
        assert node.client.get("a").value == b"1"


@pytest.mark.gate
def test_frozen_application_loses_the_leadership(tmp_path: Path) -> None:
    first, second = (f"127.0.0.1:{port}" for port in free_ports(2))
    no_elections = {"election_timeout_ms": 30_000}
    with (
        leading_application(
            tmp_path / "a", address=first, frozen_after_s=1, **no_elections
        ) as frozen,
        SyncNode(tmp_path / "b", address=second, peers=[first], **no_elections) as node,
    ):
        frozen.send_signal(signal.SIGSTOP)
        block_until(lambda: node.is_leader)
        assert node.client.put("a", "1"), (
            "the frozen application's node still counts for the quorum"
        )
