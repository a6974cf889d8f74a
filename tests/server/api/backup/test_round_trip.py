"""Everything that the API accepts, or accepted in an earlier release, can be saved and restored."""

import json
from collections import Counter
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from kvnode.server.core.store.encoding.catalog import MEMBER_CHECK
from kvnode.server.core.store.encoding.records import ACL, DELAYS, decode_delay
from kvnode.server.core.store.store import Store
from tests.server.api.backup.random_writes import RandomWrites, SendRequest, dump
from tests.support import released
from tests.support.acl.client import AclClient
from tests.support.consul import consul, consul_settings
from tests.support.http.endpoint import MANAGEMENT
from tests.support.http.wire import Response, Wire
from tests.support.processes import Cluster, running, running_cluster
from tests.support.released_volumes import Record, nodes_on, unpack
from tests.support.replicas import ObservedReplica
from tests.support.server import Start, start

__all__ = ["consul", "consul_settings", "start"]

OPENAPI = released.ROOT / "kvnode/server/api/http/openapi.json"
SNAPSHOT = "/v1/snapshot"
NOT_IN_ARCHIVES = (
    *("/v1/operator/", "/upgrade/", "/v1/agent/join/", "/v1/agent/leave", "/v1/agent/force-leave/"),
    *("/v1/agent/reload", "/v1/agent/token/", "/v1/agent/maintenance", "/v1/event/", SNAPSHOT),
    *("/v1/session/renew/", "/v1/acl/templated-policy/preview/", "/v1/acl/{part}"),
    *("/history/", "/ui/api/", "/v1/acl/login/"),
)
"""Write routes that change the membership, the settings or the history, or that store nothing."""
TESTED_ELSEWHERE = ("/v1/acl/bootstrap", "/v1/acl/oidc/", "/quotas/{prefix}", "/limits/{client}")


async def empty_node(start: Start) -> AclClient:
    node = await start(
        replica=ObservedReplica(node_id=str(uuid4())),
        acl_enabled=True,
        acl_default_policy="deny",
        acl_initial_management=MANAGEMENT,
    )
    return AclClient(node)


def hidden_state(store: Store) -> dict[str, Any]:
    """Return stored data that the API does not show: check definitions, secrets and lock-delays."""
    view = store.view()
    catalog = view.catalog()
    found: dict[str, Any] = {}
    for node in list(catalog.nodes()):
        # A record may spell the name of its node in another case, which means the same node.
        for service in list(catalog.services(node.name)):
            found[f"service {node.name} {service.service_id}"] = service._replace(node=node.name)
        for check in list(catalog.checks(node.name)):
            found[f"check {node.name} {check.check_id}"] = check._replace(node=node.name)
    del found["service kvnode-0 consul"], found[f"check kvnode-0 {MEMBER_CHECK}"]
    found |= {f"delay {raw!r}": decode_delay(raw, row)[1] for raw, row in view.rows(DELAYS)}
    found["secrets"] = [raw for raw, _ in view.rows(ACL) if raw[1:].startswith(b"secret\0")]
    view.close()
    return found


def assert_same(restored: dict[str, Any], original: dict[str, Any]) -> None:
    """Report the first differing record, because a diff of both dumps would take minutes."""
    for name in sorted(restored.keys() | original.keys()):
        assert restored.get(name) == original.get(name), name[:200]


async def save(send_request: SendRequest) -> bytes:
    saved = await send_request("GET", f"{SNAPSHOT}?secrets=true")
    assert saved.status == 200, saved.body
    return saved.body


async def restore(send_request: SendRequest, archive: bytes) -> None:
    restored = await send_request("PUT", SNAPSHOT + "?report", archive)
    assert restored.status == 200, restored.body
    assert restored.json["Skipped"] == []


async def round_trip(start: Start, seed: int, count: int) -> RandomWrites:
    old, new = await empty_node(start), await empty_node(start)
    writes = RandomWrites(old.request, seed, "kvnode-0")
    await writes.run(count)
    await restore(new.request, await save(old.request))
    assert_same(await dump(new.request), await dump(old.request))
    assert_same(hidden_state(new.node.replica.store), hidden_state(old.node.replica.store))
    return writes


def test_random_writes_cover_every_route_that_stores_data() -> None:
    declared = {
        f"{method.upper()} {path}"
        for path, methods in json.loads(OPENAPI.read_text())["paths"].items()
        for method in methods.keys() & {"put", "post", "delete"}
        if not path.startswith(NOT_IN_ARCHIVES + TESTED_ELSEWHERE)
    }
    assert set(RandomWrites(AclClient.request, 0, "").routes) == declared


async def test_random_writes_survive_a_save_and_a_restore(start: Start) -> None:
    await round_trip(start, 0, 300)


@pytest.mark.integration
async def test_accepted_writes_of_every_route_survive_a_save_and_a_restore(start: Start) -> None:
    accepted: Counter[str] = Counter()
    for seed in range(1, 4):
        writes = await round_trip(start, seed, 800)
        accepted += writes.accepted
    assert set(accepted) == set(writes.routes)


@pytest.mark.gate
@pytest.mark.integration
async def test_consul_restores_an_archive_of_random_writes(start: Start, consul: Wire) -> None:
    """Consul panics on a record that it finds invalid, such as service metadata that only kvnode accepts."""
    node = await empty_node(start)
    await RandomWrites(node.request, 1, "kvnode-0").run(400)
    meta = {"valid": "1", "not valid": "2", "consul-x": "3"}
    body = {"Node": "db", "Address": "db.invalid", "Service": {"Service": "odd", "Meta": meta}}
    assert (await node.request("PUT", "/v1/catalog/register", json.dumps(body))).status == 200
    try:
        assert (await consul("PUT", SNAPSHOT, await save(node.request))).status == 200
        (instance,) = (await consul("GET", "/v1/catalog/service/odd")).json
        assert instance["ServiceMeta"] == {"valid": "1"}
        keys = [(await send("GET", "/v1/kv/k/?keys")).json for send in (consul, node.request)]
        assert keys[0] == keys[1]
    finally:
        await consul.close()


def request_sender(cluster: Cluster) -> SendRequest:
    async def send(method: str, path: str, body: bytes = b"", secret: str = MANAGEMENT) -> Response:
        wire = Wire("127.0.0.1", cluster.nodes[0].http_port)
        try:
            return await wire(method, path, body, {"X-Consul-Token": secret})
        finally:
            await wire.close()

    return send


@pytest.mark.integration
async def test_records_that_only_0_2_0_accepted_can_be_saved_and_restored(tmp_path: Path) -> None:
    """The volume holds random writes, and records that are oversized, deeply nested or invalid Unicode."""
    record = Record.load("0.2.0-oversized")
    unpack("0.2.0-oversized", tmp_path / "old")
    async with (
        running(nodes_on(tmp_path / "old", record, {})) as old,
        running_cluster(tmp_path / "new", 1, flags=record.flags) as new,
    ):
        await old.ready()
        await new.ready()
        send_to_old, send_to_new = request_sender(old), request_sender(new)
        await restore(send_to_new, await save(send_to_old))
        restored = await dump(send_to_new)
        assert_same(restored, await dump(send_to_old))
    found = {each.get("Name") for each in restored.values()}
    assert {"n" * 66_000, "odd", "odd0", "odd1", "odd2", "large0", "large9"} <= found
