"""The messages of sd_notify(3). ``tests/suites/deployment/test_systemd.py`` runs the unit under systemd."""

import os
import socket

import pytest

from kvnode.common.process import systemd


def test_status_cannot_add_a_field(monkeypatch: pytest.MonkeyPatch) -> None:
    name = f"kvnode-test-{os.getpid()}"
    monkeypatch.setenv("NOTIFY_SOCKET", f"@{name}")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"\0{name}")
        systemd.ready("bad setting\nSTOPPING=1")
        assert manager.recv(1000) == b"READY=1\nSTATUS=bad setting STOPPING=1"
