"""Members that hand over the same service ID lose no instance."""

import pytest

from kvnode.server.core.feature_levels import LEVEL
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.commands.cluster import RaiseLevel
from kvnode.server.core.store.commands.handover import HandOver
from kvnode.server.core.store.encoding.catalog import CLUSTER_NODE, Check, Node, Service
from kvnode.server.core.store.store import Store
from tests.support.store.applying import apply
from tests.support.store.checks import check
from tests.support.store.memory import MemoryEngine


def register(node: str, address: str) -> Register:
    service = Service(node, "web", "web", address=address)
    alive = Check(node, "alive", "alive", "passing", service_id="web")
    return Register(node, Node("", node, "10.0.0.1"), service, (alive,))


@pytest.mark.parametrize(
    ("is_check_id_reused", "expected"),
    [
        (False, {CLUSTER_NODE: "newer", "a": "older"}),
        (True, {CLUSTER_NODE: "older", "b": "newer"}),
    ],
)
def test_newer_instance_replaces_the_clusters_only_if_that_can_return_to_its_member(
    is_check_id_reused: bool, expected: dict[str, str]
) -> None:
    store = Store(MemoryEngine())
    apply(store, RaiseLevel(LEVEL), register("a", "older"), register("b", "newer"))
    apply(store, HandOver("a", ("web",)))
    if is_check_id_reused:
        apply(store, Register("a", checks=(Check("a", "alive", "alive", "passing"),)))
    apply(store, HandOver("b", ("web",)))
    services = [store.catalog().service(node, "web") for node in (CLUSTER_NODE, "a", "b")]
    assert {service.node: service.address for service in services if service} == expected
    assert check(store) == []
