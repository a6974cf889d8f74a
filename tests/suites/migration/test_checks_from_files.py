"""Consul reports an empty type for a top-level check in an agent's files."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.suites.migration.api import Api
from tests.suites.migration.pair import ACL, Pair, assert_names, consul_node, kvnode_node
from tests.support.ports import free_ports
from tests.support.waiting import block_until

pytestmark = pytest.mark.integration

SSH = {"id": "ssh", "name": "ssh", "tcp": "127.0.0.7:1", "interval": "1s"}
DISK = {"id": "disk", "name": "disk", "args": ["true"], "interval": "1s"}
BEAT = {"id": "beat", "name": "beat", "ttl": "1h"}
CHECKS = [SSH, DISK, BEAT, BEAT | {"id": "web-beat", "service_id": "web"}]
HOST = {
    "node_name": "web1",
    "acl": ACL | {"default_policy": "allow"},
    "enable_local_script_checks": True,
    "service": {"name": "web"},
    "checks": CHECKS,
}
SERVICES = ("--phase", "services")


def await_checks(api: Api, count: int) -> None:
    """Wait until the catalog has this many checks in addition to ``serfHealth``."""
    block_until(lambda: len(api("GET", "health/node/web1")) == count + 1)


@pytest.fixture(scope="module")
def old(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Api]:
    with consul_node(tmp_path_factory.mktemp("old"), HOST) as api:
        await_checks(api, len(CHECKS))
        yield api


def test_type_is_not_compared_but_the_check_is_required(old: Api, tmp_path: Path) -> None:
    with kvnode_node(tmp_path, HOST, "--dev") as new:
        await_checks(new, len(CHECKS))
        report = Pair(old, new).check(*SERVICES)
        assert report["problems"] == []
        for check in CHECKS:
            assert_names(report["not_compared"], f"the type of the check {check['id']} ")

        new("PUT", "agent/check/deregister/ssh")
        await_checks(new, len(CHECKS) - 1)
        assert Pair(old, new).check(*SERVICES)["problems"] == [
            "services: the check ssh of the node web1 is only in Consul"
        ]


def test_probe_or_ttl_check_may_move_to_the_cluster(old: Api, tmp_path: Path) -> None:
    (port,) = free_ports(1)
    flags = ("--dev", f"--http-port={port}", f"--cluster-hosts=127.0.0.1:{port}")
    with kvnode_node(tmp_path, {}, *flags) as new:
        for check in (SSH, BEAT):
            new("PUT", "agent/check/register", check)
        report = Pair(old, new).check(*SERVICES)
    for name in ("ssh", "beat"):
        assert_names(report["notes"], f"{name} of the node web1 belongs to the cluster")
    assert_names(report["problems"], "disk of the node web1 is only in Consul")
