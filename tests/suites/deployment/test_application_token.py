"""The token for applications and the restore, with the chart's Jobs as rendered, against real nodes."""

import os
import subprocess
import sys
import urllib.error
import urllib.request
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml

from kvnode.client import SyncKvnodeClient
from tests.support.agents import start
from tests.support.deployment.charts import ROOT, environment, expanded, pod_specs, render, the
from tests.support.processes import Agent
from tests.support.waiting import HANG_S

__all__ = ["start"]

pytestmark = pytest.mark.integration

RESTORE = {"restore": {"enabled": True, "existingClaim": "backups"}}
ACLS = ("--acl-enabled", "--acl-default-policy=deny", "--acl-protect-sessions")


def app_token(**values: Any) -> dict[str, Any]:
    return {"acl": {"applicationToken": values}}


class Release:
    """One node with newly generated Secrets. All releases of a test share the claim for backups."""

    def __init__(self, start: Callable[..., Agent], folder: Path, *flags: str) -> None:
        self.management = str(uuid.uuid4())
        self.claim = folder / "claim"
        self.mounts = folder / self.management
        for name in ("access", "acl", "application"):
            (self.mounts / name).mkdir(parents=True)
        self.claim.mkdir(exist_ok=True)
        self.jobs = self.generate("acl/jobs")
        self.generate("acl/metrics")
        self.token = self.generate("application/token")
        if "--acl-enabled" in flags:
            flags += (f"--acl-initial-management={self.management}",)
        self.url = start("-dev", "--http-port=0", "--peer-port=0", *flags).ready()

    def generate(self, file: str, token: str = "") -> str:
        token = token or str(uuid.uuid4())
        (self.mounts / file).write_text(token)
        return token

    def run(self, *command: str, **variables: str) -> subprocess.CompletedProcess[str]:
        variables = {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "TMPDIR": str(self.mounts),
            "KVNODE_HTTP_ADDR": self.url,
            "CONSUL_HTTP_TOKEN": self.management,
        } | variables
        return subprocess.run(command, env=variables, capture_output=True, text=True, check=False)

    def job(self, name: str, values: dict[str, Any], code: int = 0) -> str:
        """Run a Job of the chart, check its exit code, and return its log."""

        def mounted(text: str) -> str:
            return text.replace("/backup", str(self.claim)).replace("/etc/kvnode", str(self.mounts))

        objects = render("helm-4", values)
        if name == "Job/kvnode-acl":
            for file, text in the(objects, "ConfigMap", "kvnode-acl")["data"].items():
                (self.mounts / "access" / file).write_text(mounted(text))
        (container,) = dict(pod_specs(objects))[name]["containers"]
        variables = {k: mounted(v) for k, v in environment(container, NAMESPACE="kv").items()}
        done = self.run(*map(mounted, container["command"]), **variables)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    def upgrade(self, values: dict[str, Any] | None = None) -> str:
        return self.job("Job/kvnode-acl", values or {})

    def back_up(self) -> None:
        self.job("CronJob/kvnode-backup", {"backup": {"enabled": True, "keep": 1}})

    def restore(self) -> None:
        self.job("Job/kvnode-restore", RESTORE)
        self.upgrade(RESTORE)

    def allows(self, token: str, request: str = "PUT /v1/kv/a", body: str = "{}") -> bool:
        method, path = request.split()
        data = None if method == "GET" else body.encode()
        sent = urllib.request.Request(
            self.url + path, data, {"X-Consul-Token": token}, method=method
        )
        try:
            urllib.request.urlopen(sent, timeout=HANG_S).close()
        except urllib.error.HTTPError as error:
            with error:
                if error.code != 403:
                    raise
            return False
        return True


@pytest.fixture
def old(start: Callable[..., Agent], tmp_path: Path) -> Release:
    return Release(start, tmp_path, *ACLS)


@pytest.fixture
def new(start: Callable[..., Agent], tmp_path: Path) -> Release:
    return Release(start, tmp_path, *ACLS, "--await-restore")


def test_token_allows_keys_locks_and_services_but_no_administration(old: Release) -> None:
    assert old.token not in old.upgrade()
    assert not old.allows("")
    assert old.allows(old.token, "PUT /v1/agent/service/register", '{"Name": "web"}')
    with SyncKvnodeClient(old.url, token=old.token) as kv, kv.lock("deploy"):
        assert len(kv.request("GET", "/v1/health/service/web").json()) == 1
    node = '{"Node": "db", "Address": "192.0.2.1"}'
    assert not old.allows(old.token, "PUT /v1/catalog/register", node)
    for request in ("GET /v1/snapshot", "GET /v1/acl/tokens", "PUT /v1/acl/token", "GET /pods"):
        assert not old.allows(old.token, request), request

    old.upgrade(app_token(rules='key_prefix "shop/" { policy = "write" }'))
    assert not old.allows(old.token)
    assert old.allows(old.token, "PUT /v1/kv/shop/a")


@pytest.mark.gate
def test_token_survives_a_restore_and_upgrades_until_the_next_rotation(
    old: Release, new: Release
) -> None:
    old.upgrade()
    old.back_up()
    new.restore()
    assert "deleted" not in new.upgrade()
    assert new.allows(old.token)
    assert new.allows(new.token)
    assert not new.allows(old.jobs, "GET /pods")
    rotated = new.generate("application/token")
    new.upgrade()
    assert [new.allows(token) for token in (old.token, new.token, rotated)] == [False, False, True]


@pytest.mark.gate
def test_restore_without_the_old_values_does_not_widen_the_token(
    old: Release, new: Release
) -> None:
    old.upgrade(app_token(rules='key_prefix "shop/" { policy = "write" }'))
    old.back_up()
    new.restore()
    for token in (old.token, new.token):
        assert new.allows(token, "PUT /v1/kv/shop/a")
        assert not new.allows(token)
    new.upgrade(app_token(rules='key_prefix "" { policy = "write" }'))
    assert new.allows(old.token)


@pytest.mark.gate
@pytest.mark.parametrize("enabled", [False, True, None])
def test_only_a_revocation_replaces_the_secret_of_the_token(enabled: bool | None) -> None:
    objects = render("helm-4", {} if enabled is None else app_token(enabled=enabled))
    container = dict(pod_specs(objects))["Job/kvnode-secrets"]["containers"][0]
    values = {each["name"]: each.get("value") for each in container["env"]}
    assert values.get("KVNODE_REVOKED_SECRET") == ("kvnode-app-token" if enabled is False else None)
    rules = the(objects, "Role", "kvnode-secrets")["rules"]
    assert any("kvnode-app-token" in rule.get("resourceNames", ()) for rule in rules)


@pytest.mark.gate
def test_token_of_a_retained_secret_can_be_rotated_after_a_restore(
    old: Release, new: Release
) -> None:
    old.upgrade()
    old.back_up()
    new.generate("application/token", old.token)
    new.restore()
    assert new.allows(old.token)
    new.generate("application/token")
    new.upgrade()
    assert not new.allows(old.token)


@pytest.mark.gate
def test_revoked_token_does_not_outlive_a_restore_into_its_own_cluster(old: Release) -> None:
    old.upgrade()
    old.back_up()
    rotated = old.generate("application/token")
    old.upgrade()
    (snapshot,) = old.claim.iterdir()
    assert old.run("kvnode", "snapshot", "restore", "--replace-acls", str(snapshot)).returncode == 0
    assert old.allows(old.token)
    old.upgrade()
    assert [old.allows(token) for token in (old.token, rotated)] == [False, True]


@pytest.mark.gate
def test_disabling_the_token_also_revokes_a_restored_one(old: Release, new: Release) -> None:
    old.upgrade()
    old.back_up()
    new.restore()
    new.upgrade(app_token(enabled=False))
    assert not any(new.allows(token, "GET /v1/acl/token/self") for token in (old.token, new.token))


@pytest.mark.gate
def test_data_with_acls_gets_the_token_only_on_request(old: Release) -> None:
    """Under Argo CD, the upgrade of a release from before this token renders like a new install."""
    old.upgrade(app_token(enabled=False))
    assert "acl.applicationToken.enabled=true" in old.upgrade()
    assert not old.allows(old.token)
    old.upgrade(app_token(enabled=True))
    assert old.allows(old.token)
    old.upgrade()
    assert old.allows(old.token)


@pytest.mark.gate
@pytest.mark.parametrize(
    "choice", [{"enabled": True}, {"enabled": False}, {"defaultPolicy": "warn"}]
)
def test_backup_without_acls_is_restored_only_after_a_choice(
    start: Callable[..., Agent], tmp_path: Path, new: Release, choice: dict[str, Any]
) -> None:
    source = Release(start, tmp_path)
    assert source.allows("")
    source.back_up()
    log = new.job("Job/kvnode-restore", RESTORE, code=3)
    assert "acl.enabled=true" in log
    assert "acl.enabled=false" in log
    assert "Restored snapshot: 1 keys" in new.job("Job/kvnode-restore", RESTORE | {"acl": choice})


@pytest.mark.gate
def test_plain_load_test_works_with_the_token_that_it_names(old: Release) -> None:
    old.upgrade()
    job = yaml.safe_load((ROOT / "k8s/load-test/job.yaml").read_text())
    (container,) = job["spec"]["template"]["spec"]["containers"]
    variable = container["env"][0]
    reference = variable["valueFrom"]["secretKeyRef"]
    assert reference["name"] == "kvnode-acl"
    token = (old.mounts / "acl" / reference["key"]).read_text()
    words = [*expanded(container, POD_NAME="a"), f"--http-addr={old.url}", "--duration=0.5"]
    words.remove("--http-addr=http://kvnode:8500")
    done = old.run("kvnode", *words, CONSUL_HTTP_TOKEN="", **{variable["name"]: token})
    assert done.returncode == 0, done.stdout + done.stderr
    assert "denied" not in done.stdout + done.stderr
