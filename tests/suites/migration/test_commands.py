"""``migrate check`` and the copy back, between a real Consul and one kvnode process."""

import json
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from kvnode.client import SyncKvnodeClient
from kvnode.errors import BadRequest
from tests.suites.migration.api import Api
from tests.support.consul import running_consul
from tests.support.examples import run_example
from tests.support.http.endpoint import MANAGEMENT
from tests.support.ports import free_ports
from tests.support.processes import Agent
from tests.support.waiting import block_until

pytestmark = pytest.mark.integration

Run = Callable[..., str]
PARTIAL = 'key_prefix "" { policy = "read" } key_prefix "hidden" { policy = "deny" } acl = "read"'
UNUSUAL = {
    "acl_enable_key_list_policy": True,
    "alt_domain": "example",
    "enable_agent_tls_for_checks": True,
    "limits": {"kv_max_value_size": 600_000},
    "watches": [{"type": "key", "key": "a", "args": ["true"]}],
}


@pytest.fixture
def new(tmp_path: Path) -> Iterator[Api]:
    (port,) = free_ports(1)
    with Agent(
        "--dev", f"--http-port={port}", "--peer-port=0", "--dns-port=-1", "--node-name=solo",
        f"--cluster-hosts=127.0.0.1:{port}", "--acl-enabled",
        "--acl-default-policy=deny", f"--acl-initial-management={MANAGEMENT}", cwd=tmp_path,
    ) as node:  # fmt: skip
        yield Api(node.ready())


@pytest.fixture
def run(new: Api, tmp_path: Path) -> Run:
    def run(command: str, code: int = 0, *, other: str = MANAGEMENT) -> str:
        environment = {
            "KVNODE_HTTP_ADDR": new.url,
            "CONSUL_HTTP_TOKEN": MANAGEMENT,
            "KVNODE_OTHER_TOKEN": other,
        }
        ended = run_example(f"kvnode {command}", environment, tmp_path)
        assert ended.code == code, ended
        return ended.stdout + ended.stderr

    return run


def test_check_reports_each_difference_and_no_secret(old: Api, new: Api, run: Run) -> None:
    check = f"migrate check {old.url}"
    partial = old.create_token("partial", PARTIAL)["SecretID"]
    role = old("PUT", "acl/role", {"Name": "team"})
    query = {"Name": "db", "Service": {"Service": "db"}}
    query_id = old("POST", "query", query)["ID"]
    external = {"Node": "db1", "Address": "127.0.0.7", "Service": {"Service": "zoë db", "Port": 5}}
    old("PUT", "catalog/register", external)
    session = old("PUT", "session/create", {"TTL": "1h"})["ID"]
    old("PUT", f"kv/lock?acquire={session}")
    run(f"snapshot save --http-addr {old.url} consul.snap")
    assert "unless clients have already switched" in run(check, 1)
    run("snapshot restore --migrate consul.snap")
    assert "--replace-keys" in run("snapshot restore --migrate consul.snap", 2)
    assert "requires a kvnode" in run(
        f"snapshot restore --http-addr {old.url} --migrate consul.snap", 2
    )
    run("snapshot restore --migrate --replace-keys consul.snap")
    assert "It is safe to switch" in run(check)

    assert "cannot read Consul: ACLs may hide" in run(check, 2, other=partial)
    assert "cannot read kvnode: ACLs may hide" in run(f"{check} --token {partial}", 2)
    assert json.loads(run(f"{check} -o json", 2, other=""))["complete"] is False
    assert "the server is kvnode" in run(f"migrate check {new.url}", 2)

    old("PUT", "config", {"Kind": "service-defaults", "Name": "db", "Protocol": "http"})
    old("POST", "connect/intentions", {"SourceName": "a", "DestinationName": "b", "Action": "deny"})
    run(check, 1)
    run(f"{check} --ignore features")

    token = old.create_token("host", 'session "web1" { policy = "write" }')
    old("DELETE", f"acl/role/{role['ID']}")
    old("PUT", f"query/{query_id}", query | {"Token": partial})
    old("PUT", "kv/password", "hunter2")
    old("PUT", f"kv/lock?release={session}")
    endless = old("PUT", "session/create")["ID"]
    new("PUT", "catalog/register", external | {"Check": {"Name": "down", "Status": "critical"}})
    report = run(f"{check} -o json", 1)
    assert json.loads(report)["problems"] == {
        "features": [
            "Consul uses a token in the prepared query db",
            "Consul uses intentions of the service mesh",
            "Consul uses the service-defaults configuration entry db",
        ],
        "settings": [],
        "policies": [
            (
                'the policy host has session "web1", which does not apply at the cluster\'s address; '
                'add session "_cluster" { policy = "write" }'
            )
        ],
        "sessions": [
            (
                f"the session {endless} depends on checks of the node web1 that are missing or critical "
                "in kvnode: serfHealth"
            )
        ],
        "services": [
            "the check down of the node db1 is only in kvnode",
            "zoë db at 127.0.0.7:5 is passing only in Consul",
        ],
        "keys": ["password is only in Consul"],
        "locks": ["the lock on lock is only in kvnode", f"the session {endless} is only in Consul"],
        "acls": [
            "the policy host is only in Consul",
            "the role team is only in kvnode",
            f"the token {token['AccessorID']} is only in Consul",
        ],
        "queries": ["the prepared query db differs in ModifyIndex, Token"],
        "indexes": [],
    }
    report += run(check, 1)
    for secret in (MANAGEMENT, partial, token["SecretID"], query_id, "hunter2"):
        assert secret not in report


@pytest.mark.parametrize("further_settings", [UNUSUAL])
def test_check_reports_what_a_snapshot_does_not_carry(old: Api, new: Api, run: Run) -> None:
    def problems() -> dict[str, list[str]]:
        report = json.loads(run(f"migrate check {old.url} -o json", 1))
        return {subject: lines for subject, lines in report["problems"].items() if lines}

    token = old.create_token("default", PARTIAL)
    old("PUT", "agent/token/default", {"Token": token["SecretID"]})
    slow = {"Name": "slow", "Address": "127.0.0.7", "Check": {"TTL": "1h", "Status": "warning"}}
    proxy = {"Kind": "connect-proxy", "Port": 5, "Proxy": {"DestinationServiceName": "slow"}}
    native = {"Name": "native", "Port": 6, "Connect": {"Native": True}}
    for service in (slow, native, {"Name": "proxy", **proxy}):
        old("PUT", "agent/service/register", service)
    old("PUT", "session/create", {"TTL": "1h"})
    run(f"snapshot save --http-addr {old.url} consul.snap")
    run("snapshot restore --migrate --allow-skipped consul.snap")
    before = problems()
    assert before == {
        "features": [
            "Consul uses a client certificate for checks (enable_agent_tls_for_checks)",
            "Consul uses the service mesh for native",
            "Consul uses the service mesh for proxy",
            "Consul uses watches in its configuration files",
        ],
        "settings": [
            f"acl_default_token (by accessor ID) is {token['AccessorID']} in Consul, but disabled in kvnode",
            "acl_enable_key_list_policy is enabled in Consul, but disabled in kvnode",
            "dns_alt_domain is example in Consul, but disabled in kvnode",
            "value_bytes_max is 600000 in Consul, but only 524288 in kvnode",
        ],
        "services": [
            "slow at 127.0.0.7:0 is served with a warning in Consul, but is missing or critical in kvnode"
        ],
    }

    new("PUT", "agent/token/default", {"Token": token["SecretID"]})
    new("PUT", "agent/service/register", slow)
    assert problems() == {
        "features": before["features"],
        "settings": before["settings"][1:],
    }
    run("kv export > keys.json")
    run("migrate finish")
    run("kv import keys.json")
    assert "The migration is over" in run(f"migrate check {old.url}", 2)


def test_check_reports_a_lock_that_is_held_through_a_client_agent(
    old: Api, run: Run, consul_settings: dict[str, object], tmp_path: Path
) -> None:
    server = f"127.0.0.1:{old('GET', 'agent/self')['Member']['Port']}"
    client = {"node_name": "app1", "server": False, "bootstrap": False, "retry_join": [server]}
    with running_consul(tmp_path / "agent", consul_settings | client) as wire:
        agent = Api(f"http://127.0.0.1:{wire.port}")
        block_until(lambda: old("GET", "health/node/app1"))
        session = agent("PUT", "session/create", {"TTL": "1h"})["ID"]
        agent("PUT", f"kv/job?acquire={session}")
        old("PUT", "session/create", {"TTL": "1h"})
        (problem,) = json.loads(run(f"migrate check {old.url} -o json", 1))["problems"]["sessions"]
    assert f"{session}, which holds job, belongs to the client agent app1" in problem


def test_check_reports_another_datacenter(run: Run, tmp_path: Path) -> None:
    near, far = free_ports(2)
    with (
        running_consul(tmp_path / "near", {}, wan_port=near) as consul,
        running_consul(tmp_path / "far", {"datacenter": "dc2"}, wan_port=far),
    ):
        old = Api(f"http://127.0.0.1:{consul.port}")
        old("PUT", f"agent/join/127.0.0.1:{far}?wan=1")
        block_until(lambda: "dc2" in old("GET", "catalog/datacenters"))
        report = json.loads(run(f"migrate check {old.url} -o json", 1))
    assert report["problems"]["features"] == ["Consul uses federation with the datacenter dc2"]


def test_copy_back_settles_ttls_first_and_prunes_only_by_a_complete_source(
    old: Api, new: Api, run: Run
) -> None:
    copy = f"kv import --http-addr {old.url} --from {new.url} --prune"
    old("PUT", "kv/hidden", 0)
    assert "at least one key" in run(f"{copy} --all", 2)
    new("PUT", "kv/kvnode/migrating")
    assert "at least one key" in run(f"{copy} --all", 2)
    new("PUT", "kv/a", 1)
    new("PUT", "kv/lease?ttl=1h", 2)
    assert "requires a prefix" in run(copy, 2)
    assert "with a prefix" in run(f"{copy} --all --prefix app/", 2)
    assert "--ttl-keys omit" in run(f"{copy} --all", 2)
    with (
        SyncKvnodeClient(new.url, token=MANAGEMENT) as source,
        SyncKvnodeClient(old.url, token=MANAGEMENT) as target,
        pytest.raises(BadRequest, match="the TTL of lease"),
    ):
        target.apply(target.plan(source.source(), ""))
    assert old.values() == {"hidden": b"0"}

    partial = new.create_token("partial", PARTIAL)["SecretID"]
    run(f"{copy} --all --ttl-keys permanent", 3, other=partial)
    assert old.values() == {"a": b"1", "hidden": b"0", "lease": b"2"}
    assert "imported 0 keys" in run(f"{copy} --all --ttl-keys permanent")
    reader = old.create_token("partial", PARTIAL)["SecretID"]
    assert "ACLs may hide" in run(f"{copy} --all --ttl-keys omit --dry-run --token {reader}")
    assert "ACLs may hide" not in run(f"{copy} --all --ttl-keys omit")
    assert old.values() == {"a": b"1"}
