"""A single embedded node. tests/test_examples.py covers clusters, and the death of the application."""

import asyncio
import gc
import logging
import os
import signal
import sys
from pathlib import Path
from uuid import uuid4

import pytest

from kvnode.common.tls.authority import make_ca, make_certificate
from kvnode.embedded import Node, SyncNode
from kvnode.errors import NodeFailed
from tests.support.waiting import block_until

pytestmark = pytest.mark.integration


def host_state() -> object:
    handlers = [
        signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    ]
    return handlers, list(logging.root.handlers), gc.get_threshold(), gc.get_freeze_count() > 0


async def test_failures_of_the_node_are_exceptions_in_the_application(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "secrets.py").write_text("raise ImportError('a module of the application')")
    monkeypatch.setattr("sys.path", [str(tmp_path), *sys.path])
    before, pid_file = host_state(), tmp_path / "pid"

    async def application() -> None:
        async with Node(tmp_path / "data", pid_file=pid_file) as node:
            await node.wait_until_leader()
            assert await node.client.put("a", "1")
            assert host_state() == before
            with pytest.raises(NodeFailed, match="is in use by process"):
                await Node(tmp_path / "data").__aenter__()
            pid = int(pid_file.read_text())
            os.kill(pid, signal.SIGSTOP)
            await node.wait_until_follower()  # a frozen node cannot confirm its leadership
            os.kill(pid, signal.SIGKILL)
            await asyncio.Event().wait()

    with pytest.raises(NodeFailed, match="signal 9"):
        await application()


def test_client_of_a_synchronous_node_has_its_tls_settings_and_token(tmp_path: Path) -> None:
    ca = make_ca("test")
    certificate = make_certificate(ca, "node", ("node.test",), days=1)
    files = {
        "tls_ca_file": ca.cert,
        "tls_cert_file": certificate.cert,
        "tls_key_file": certificate.key,
    }
    for name, content in files.items():
        (tmp_path / name).write_bytes(content)
    with SyncNode(
        tmp_path / "data", **{name: tmp_path / name for name in files},
        tls_server_name="node.test", tls_verify_clients=True,
        acl_enabled=True, acl_default_policy="deny", acl_initial_management=str(uuid4()),
    ) as node:  # fmt: skip
        node.wait_until_leader()
        assert node.client.put("a", "1")
        assert node.http_address.startswith("https://127.0.0.1:")
    with pytest.raises(NodeFailed, match="not running"):
        node.wait_until_leader()


def test_node_ignores_stop_signals_and_restarts_after_a_failure(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "kvnode.embedded")
    with SyncNode(tmp_path / "data", pid_file=tmp_path / "pid", restart=True) as node:
        pid = int((tmp_path / "pid").read_text())
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            os.kill(pid, number)
        block_until(lambda: "settings_reloaded" in caplog.text)
        assert node.client.put("checkpoint", "1")
        os.kill(pid, signal.SIGKILL)
        block_until(lambda: "restarting the embedded node, which stopped: signal 9" in caplog.text)
        node.wait_until_leader()
        assert node.client.get("checkpoint").value == b"1"
        assert "node_stopping" not in caplog.text
    assert "node_stopped" in caplog.text


def test_requests_to_a_dead_node_are_not_retried(tmp_path: Path) -> None:
    node = SyncNode(tmp_path / "data", pid_file=tmp_path / "pid").start()
    os.kill(int((tmp_path / "pid").read_text()), signal.SIGKILL)
    for call in (lambda: node.client.get("a"), lambda: node.client.put("a", "1"), node.close):
        with pytest.raises(NodeFailed, match="signal 9"):
            call()
