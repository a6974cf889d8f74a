"""A fixture that starts a real etcd."""

import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.launcher import end_with_parent
from tests.support.ports import free_ports
from tests.support.waiting import block_until, fetch


@pytest.fixture
def etcd_port(tmp_path: Path) -> Iterator[int]:
    if shutil.which("etcd") is None:
        pytest.skip("etcd is not installed")
    client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    command = [
        "etcd", f"--data-dir={tmp_path}/etcd", f"--listen-client-urls={client}",
        f"--advertise-client-urls={client}", f"--listen-peer-urls={peer}",
        f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=default={peer}",
    ]  # fmt: skip
    with subprocess.Popen(command, stderr=subprocess.DEVNULL, preexec_fn=end_with_parent) as etcd:
        try:
            block_until(lambda: "true" in fetch(f"{client}/health"), "a healthy etcd")
            yield int(client.rpartition(":")[2])
        finally:
            etcd.kill()
