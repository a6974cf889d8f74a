"""``KvnodeClient.service`` removes its own copies of an instance from other nodes, and no others."""

import asyncio
import tempfile
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

from kvnode.client import KvnodeClient
from kvnode.client.routes import Outgoing, Reply
from kvnode.errors import PeerUnreachable, Timeout
from kvnode.server.api.http import HttpSettings
from kvnode.server.core.catalog.ownership import Ownership
from tests.support.replicas import ObservedReplica
from tests.support.server import HttpNode
from tests.support.waiting import until

TTL_S = 3
FIRST, SECOND = "kvnode-0", "kvnode-1"
READ_FAULTS = {
    "denies reads": Reply(403, {}, b"Permission denied"),
    "fails reads": Reply(503, {}, b"Service unavailable"),
}


class Nodes:
    """The HTTP servers of the nodes ``kvnode-0`` and ``kvnode-1``, which share one store."""

    def __init__(self, addresses: list[str], stack: AsyncExitStack) -> None:
        self.addresses, self._stack = addresses, stack
        self.faults: dict[int, str] = {}
        """By node: a fault that ``application`` injects. ``direct`` has none."""
        self.stalled: list[Outgoing] = []
        self.reads = 0
        self.direct = [KvnodeClient(address) for address in addresses]
        for client in self.direct:
            stack.push_async_callback(client.close)

    def application(self, **headers: str) -> KvnodeClient:
        """Return a new client of both nodes, which prefers the first and adds headers to its requests."""
        client = KvnodeClient(self.addresses)
        self._stack.push_async_callback(client.close)
        send = client.requester._once

        async def send_with_faults(request: Outgoing, timeout_s: float) -> Reply:
            fault = self.faults.get(self.addresses.index(request.url.authority))
            if fault == "down":
                raise PeerUnreachable("cannot connect", took_effect="no")
            if fault == "stalls registrations" and request.url.name == "register":
                self.stalled.append(request)
                raise Timeout("no response in time", took_effect="unknown")
            if fault == "rejects transactions" and request.url.name == "txn":
                return Reply(400, {"X-Kvnode-Node": SECOND}, b"transactions are not allowed")
            is_exempt = not {"renew", "update", "destroy", "leader"}.isdisjoint(request.url.parts)
            is_removal = request.url.name in ("txn", "deregister")
            if {"frozen": True, "limited": not is_exempt, "delays removals": is_removal}.get(fault):
                await asyncio.sleep(timeout_s)
                raise Timeout("no response in time", took_effect="unknown")
            if fault in READ_FAULTS and "health" in request.url.path:
                return READ_FAULTS[fault]
            self.reads += "health" in request.url.path
            return await send(request._replace(headers=headers), timeout_s)

        client.requester._once = send_with_faults
        return client

    async def resume(self) -> None:
        """Let the first node apply the registration for which the client no longer waits."""
        await self.direct[0].requester._once(self.stalled.pop(), 5)

    def files(self) -> list[Path]:
        return list(Path(tempfile.gettempdir()).glob("kvnode-service-*"))

    async def holders(self) -> list[str]:
        return [each.node for each in await self.direct[0].instances("web", passing=False)]


@pytest.fixture
async def nodes(
    virtual_time: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Nodes]:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    replica, addresses = ObservedReplica(2), []
    async with AsyncExitStack() as stack:
        for name in (FIRST, SECOND):
            settings = {"node_name": name, "cluster_hosts": ("lb",)}
            context = {"ownership": Ownership(HttpSettings(**settings))}
            node = await stack.enter_async_context(HttpNode(replica, context, **settings))
            addresses.append(node.address)
        yield Nodes(addresses, stack)


def web(client: KvnodeClient, **options: Any) -> Any:
    return client.service("web", service_id="web", port=80, ttl=TTL_S, **options)


async def test_restart_during_an_outage_leaves_no_copy_on_the_previous_node(nodes: Nodes) -> None:
    async with web(nodes.application()):
        nodes.faults = {0: "down", 1: "down"}
    assert await nodes.holders() == [FIRST]
    async with web(nodes.application(), start_disconnected=True):
        nodes.faults = {0: "down"}
        await asyncio.sleep(TTL_S)
        assert await nodes.holders() == [SECOND]
    assert await nodes.holders() == []
    assert not nodes.files()


@pytest.mark.parametrize("delay_s", [0, 3 * TTL_S])
async def test_registration_that_is_applied_after_its_timeout_is_removed(
    nodes: Nodes, delay_s: float
) -> None:
    nodes.faults = {0: "stalls registrations"}
    async with web(nodes.application()):
        await asyncio.sleep(delay_s)
        await nodes.resume()
        assert await nodes.holders() == [FIRST, SECOND]
        await asyncio.sleep(delay_s + TTL_S)
        assert await nodes.holders() == [SECOND]


async def test_deregistration_removes_an_unknown_copy(nodes: Nodes) -> None:
    nodes.faults = {0: "stalls registrations"}
    async with web(nodes.application()):
        await nodes.resume()
    assert await nodes.holders() == []


@pytest.mark.parametrize("other_host", ["other name", "other temporary directory"])
async def test_identical_instance_of_another_host_is_not_removed(
    nodes: Nodes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, other_host: str
) -> None:
    """A host with another name can have a copy of the temporary file, from a common image."""
    async with web(nodes.application()):
        nodes.faults = {0: "down", 1: "down"}
    if other_host == "other name":
        monkeypatch.setattr("socket.gethostname", lambda: "another-host")
    else:
        (tmp_path / "other").mkdir()
        monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "other"))
    nodes.faults = {0: "down"}
    async with web(nodes.application()):
        await asyncio.sleep(2 * TTL_S)
        assert await nodes.holders() == [FIRST, SECOND]
    assert await nodes.holders() == [FIRST]


async def test_instance_that_another_client_has_replaced_is_not_deregistered(nodes: Nodes) -> None:
    async with web(nodes.application()):
        await nodes.direct[0].register_service("web", port=80, checks=[{"TTL": "1m"}])
    assert await nodes.holders() == [FIRST]


async def test_instance_of_the_cluster_is_not_taken_for_a_copy(nodes: Nodes) -> None:
    async with web(nodes.application(Host="lb"), address="192.0.2.1") as service:
        path = "/v1/catalog/service/web"

        async def has_node_meta() -> bool:
            return bool((await nodes.direct[0].request("GET", path)).json()[0]["NodeMeta"])

        await until(has_node_meta)  # the leader writes it after the first registration
        (registered,) = (await nodes.direct[0].request("GET", path)).json()
        assert registered["Node"] == "_cluster"
        nodes.faults = {0: "down"}
        await asyncio.sleep(TTL_S)
        assert (await nodes.direct[0].request("GET", path)).json() == [registered]
        assert service.error is None
    assert await nodes.holders() == []
    assert not nodes.files()


@pytest.mark.parametrize("fault", ["denies reads", "rejects transactions"])
async def test_instance_moves_with_limited_access_to_the_catalog(nodes: Nodes, fault: str) -> None:
    nodes.faults = {0: fault, 1: fault}
    async with web(nodes.application()):
        nodes.faults[0] = "down"
        await asyncio.sleep(TTL_S)
        assert await nodes.holders() == [SECOND]
    assert await nodes.holders() == []


@pytest.mark.gate
async def test_failed_search_affects_neither_heartbeats_nor_the_deregistration(
    nodes: Nodes,
) -> None:
    async with web(nodes.application()) as service:
        nodes.faults = {0: "fails reads", 1: "fails reads"}
        for _ in range(20 * TTL_S):
            await asyncio.sleep(1)
            assert service.error is None
    assert await nodes.holders() == []


async def assert_stays_in_discovery(nodes: Nodes, node: str, duration_s: int) -> None:
    for _ in range(4 * duration_s):
        await asyncio.sleep(0.25)
        assert node in [each.node for each in await nodes.direct[0].instances("web")]


@pytest.mark.ci_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("watch", ["service", "lock", "session", "live_config", "election"])
async def test_delayed_reads_neither_delay_nor_move_the_heartbeats(
    nodes: Nodes, watch: str
) -> None:
    client = nodes.application()
    async with web(client) as service, AsyncExitStack() as stack:
        if watch == "election":
            await anext(leaders := client.watch_election("job"))
            stack.callback(asyncio.ensure_future(anext(leaders)).cancel)
        elif watch != "service":
            await stack.enter_async_context(getattr(client, watch)("job"))
        nodes.faults = {0: "limited", 1: "limited"}
        await assert_stays_in_discovery(nodes, FIRST, 3 * TTL_S)
        if watch in ("live_config", "election"):  # their blocking queries have later deadlines
            await asyncio.sleep(60)
            await assert_stays_in_discovery(nodes, FIRST, 1)
        assert service.error is None
        nodes.faults = {}


async def test_delayed_removal_of_a_copy_does_not_delay_the_heartbeats(nodes: Nodes) -> None:
    async with web(nodes.application()):
        nodes.faults = {0: "down", 1: "delays removals"}
        await asyncio.sleep(TTL_S)
        await assert_stays_in_discovery(nodes, SECOND, 3 * TTL_S)
        nodes.faults = {}
        await asyncio.sleep(TTL_S)
        assert await nodes.holders() == [SECOND]


@pytest.mark.gate
@pytest.mark.slow
async def test_heartbeats_renewals_and_watches_leave_a_frozen_node(nodes: Nodes) -> None:
    client = nodes.application()
    async with web(client), client.lock("job", ttl_s=10), client.live_config("app") as config:
        nodes.faults = {0: "frozen"}
        await asyncio.sleep(TTL_S)
        await assert_stays_in_discovery(nodes, SECOND, 10)
        await nodes.direct[1].put("app/a", "1")
        await until(lambda: config.get("a"))


async def test_stable_registration_rarely_reads_the_catalog(nodes: Nodes) -> None:
    async with web(nodes.application()):
        await asyncio.sleep(10 * TTL_S)
        assert nodes.reads == 5  # after heartbeats 1, 2, 4, 8 and 16


async def test_workers_that_register_at_once_do_not_remove_both_copies(nodes: Nodes) -> None:
    """After an outage, each worker uses the node that responds to it first."""
    workers = [nodes.application(), nodes.application()]
    nodes.faults = {0: "down"}
    await workers[1].leader()
    nodes.faults = {}
    await asyncio.gather(*(web(worker).start() for worker in workers))
    assert len(await nodes.holders()) == 1
    for _ in range(10 * TTL_S):
        await asyncio.sleep(0.3)
        assert len(await nodes.direct[0].instances("web")) >= 1
    assert len(await nodes.holders()) == 1
