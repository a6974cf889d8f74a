"""Alias checks follow the worst check of their target."""

import pytest

from kvnode.server.agent.checks.runner import CheckRunner
from kvnode.server.core.catalog.definitions import check_registration
from kvnode.server.core.store.commands.catalog import Deregister, Register
from kvnode.server.core.store.encoding.catalog import Check, Node, Service
from tests.server.agent.checks.targets import NODE, status, write
from tests.support.replicas import ObservedReplica
from tests.support.waiting import until


@pytest.mark.parametrize("node", [NODE, "other"])
async def test_alias_follows_a_service_and_its_node(
    replica: ObservedReplica, runner: CheckRunner, node: str
) -> None:
    async def expect(wanted: str) -> None:
        await until(lambda: status(replica) == status(replica, "twin") == wanted)

    write(replica, Register("other", Node("", "other", "h")))
    write(replica, Register(node, service=Service(node, "db", "db")))
    for name in ("c", "twin"):  # node-level aliases start critical, and must not keep each other so
        body = {"Name": name, "AliasService": "db", "AliasNode": "" if node == NODE else node}
        write(replica, check_registration(body, NODE))
    runner.start()
    await expect("passing")
    write(replica, Register(node, checks=(Check(node, "a", "a", "warning", service_id="db"),)))
    await expect("warning")
    write(
        replica, Register(node, checks=(Check(node, "disk", "disk", "critical", output="secret"),))
    )
    await expect("critical")
    assert (
        replica.store.catalog().check(NODE, "c").output == 'Aliased check "disk" failing: critical'
    )
    write(replica, Deregister(node, check_id="disk"))
    await expect("warning")
    write(replica, Deregister(node, service_id="db"))
    await expect("critical")
