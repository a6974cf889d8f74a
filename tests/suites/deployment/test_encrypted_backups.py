"""The chart's backup and restore Jobs with encryption, as rendered, against real nodes."""

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
import yaml

from kvnode.client import SyncKvnodeClient
from tests.support.age import key_file
from tests.support.agents import start
from tests.support.deployment.charts import Object, environment, pod_specs, render
from tests.support.deployment.variants import values_of
from tests.support.processes import Agent

__all__ = ["start"]

pytestmark = pytest.mark.integration

RESTORE = {"enabled": True, "existingClaim": "old", "identity": {"existingSecret": "backup-key"}}


def pods(recipients: list[str]) -> dict[str, Object]:
    values = yaml.safe_load(values_of("production")) | {"restore": RESTORE}
    values["backup"] |= {"keep": 1, "verify": False, "encryption": {"recipients": recipients}}
    return dict(pod_specs(render("helm-4", values)))


def test_only_the_restore_job_gets_the_private_key() -> None:
    specs = pods(["ssh-ed25519 AAAA"])
    assert [name for name, spec in specs.items() if "backup-key" in str(spec)] == [
        "Job/kvnode-restore"
    ]


@pytest.mark.gate
def test_encrypted_backup_is_restored_into_a_new_cluster(
    start: Callable[..., Agent], tmp_path: Path
) -> None:
    """The older, unencrypted snapshot expires. A wrong key leaves the new cluster waiting."""
    claim, secret = tmp_path / "claim", tmp_path / "secret"
    claim.mkdir()
    secret.mkdir()
    (claim / "kvnode-20200101T000000Z.shop.snap").write_text("plaintext")
    first, second = key_file(tmp_path, "first"), key_file(tmp_path, "second")
    specs = pods([first.public, second.public])

    def run_job(name: str, url: str) -> subprocess.CompletedProcess[str]:
        def mounted(text: str) -> str:
            return text.replace("/backup", str(claim)).replace("/etc/kvnode/age", str(secret))

        (container,) = specs[name]["containers"]
        variables = {
            name: mounted(value)
            for name, value in environment(container, NAMESPACE="shop").items()
            if "/etc/kvnode/tls" not in value
        }
        variables |= {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "TMPDIR": str(tmp_path),
            "KVNODE_HTTP_ADDR": url,
        }
        command = list(map(mounted, container["command"]))
        return subprocess.run(command, env=variables, capture_output=True, text=True, check=False)

    source = start("-dev", "--http-port=0", "--peer-port=0").ready()
    SyncKvnodeClient([source]).put("app/a", "kept")
    saved = run_job("CronJob/kvnode-backup", source)
    assert saved.returncode == 0, saved.stderr
    (snapshot,) = claim.iterdir()
    assert snapshot.read_bytes().count(b"\n-> X25519 ") == 2

    target = start("-dev", "--http-port=0", "--peer-port=0", "--await-restore").ready()
    key_file(secret)
    failed = run_job("Job/kvnode-restore", target)
    assert failed.returncode == 1
    assert "wrong key" in failed.stderr
    assert "restore.identity" in failed.stderr
    Path(second.file).replace(secret / "key.txt")
    restored = run_job("Job/kvnode-restore", target)
    assert restored.returncode == 0, restored.stderr
    pair = SyncKvnodeClient([target]).get("app/a")
    assert pair is not None
    assert pair.value == b"kept"
