"""Catalog sync: how Kubernetes Services become instances, and a real node that syncs them."""

import asyncio
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from kvnode.errors import BadRequest
from kvnode.server.agent.tasks import kubernetes_services
from kvnode.server.agent.tasks.background import background
from kvnode.server.agent.tasks.kubernetes_services import sync_services
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.replication.kubernetes.services import NODE, instances
from tests.support.deployment.api_server import ApiServer
from tests.support.ports import free_ports
from tests.support.processes import Node, running
from tests.support.replicas import ObservedReplica
from tests.support.store import memory
from tests.support.waiting import until
from tests.support.work import ROWS, ROWS_MAX, Counted, measure

SYNC = "consul.hashicorp.com/service-"


def service(name: str = "web", *, ports: Any = None, **spec: Any) -> dict[str, Any]:
    """Return a Service that is annotated for sync."""
    ports = ports or [{"name": "http", "port": 80}, {"name": "admin", "port": 81}]
    metadata = {"name": name, "namespace": "default", "annotations": {SYNC + "sync": "true"}}
    return {"metadata": metadata, "spec": {"ports": ports, **spec}}


def endpoints(owner: str = "web", *ready: str, other: str = "10.0.0.9") -> dict[str, Any]:
    """Return the EndpointSlice of a Service, including one pod that is not ready."""
    return {
        "metadata": {"name": f"{owner}-1", "labels": {"kubernetes.io/service-name": owner}},
        "ports": [{"name": "admin", "port": 8081}, {"name": "http", "port": 8080}],
        "endpoints": [
            {"addresses": [other], "conditions": {"ready": False}},
            *({"addresses": [address], "conditions": {"ready": True}} for address in ready),
            {"addresses": ["10.0.0.8"]},
        ],
    }


def addresses(given: dict[str, Any], **annotations: str) -> set[tuple[str, int]]:
    more = {SYNC + name: value for name, value in annotations.items()}
    given["metadata"]["annotations"] |= more
    found = instances([given], [endpoints("web", "10.0.0.1"), endpoints("other", "10.0.0.2")])
    return {(one.address, one.port) for one in found.values()}


def test_ready_pods_are_registered_with_their_own_port() -> None:
    assert addresses(service()) == {("10.0.0.1", 8080), ("10.0.0.8", 8080)}


@pytest.mark.parametrize(
    ("port", "number"),
    [("admin", 8081), ("81", 8081), ("9999", 9999), ("none", 8080), ("99999", 8080), ("²", 8080)],
)
def test_annotation_selects_the_port(port: str, number: int) -> None:
    assert addresses(service(), port=port) == {("10.0.0.1", number), ("10.0.0.8", number)}


def test_external_address_takes_precedence_over_pods() -> None:
    given = service(type="LoadBalancer")
    given["status"] = {
        "loadBalancer": {"ingress": [{"ip": "192.0.2.1"}, {"hostname": "lb.example"}]}
    }
    assert addresses(given) == {("192.0.2.1", 80), ("lb.example", 80)}
    assert addresses(service(externalIPs=["192.0.2.2"])) == {("192.0.2.2", 80)}
    assert addresses(service(type="LoadBalancer")) == {("10.0.0.1", 8080), ("10.0.0.8", 8080)}


def test_annotations_set_name_tags_and_metadata() -> None:
    given = service(externalIPs=["192.0.2.2"])
    given["metadata"]["annotations"] |= {
        SYNC + "name": "shop", SYNC + "tags": "a, b,,a", SYNC + "meta-team": "red",
    }  # fmt: skip
    (one,) = instances([given], []).values()
    assert (one.name, one.tags) == ("shop", ("k8s", "a", "b"))
    assert dict(one.meta) == {
        "external-source": "kubernetes", "external-k8s-ns": "default",
        "port-http": "80", "port-admin": "81", "team": "red",
    }  # fmt: skip


@pytest.mark.parametrize("sync", ["false", "", "0", "no"])
def test_only_annotated_services_are_synced(sync: str) -> None:
    assert not addresses(service(), sync=sync)
    assert not instances([{"metadata": {"name": "a"}, "spec": {}}], [])


class Lists:
    """A fake API server that returns the given Services."""

    def __init__(self, *services: Any) -> None:
        self.services = list(services)

    def namespace(self) -> str:
        return "default"

    async def items(self, path: str) -> list[Any]:
        return self.services if path.endswith("/services") else []


@pytest.mark.usefixtures("virtual_time")
async def test_rejected_service_does_not_block_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kubernetes_services, "INTERVAL_S", 0.005)
    replica = ObservedReplica()
    write = replica.write_internal

    def check(command: Any, done: Any) -> None:
        if isinstance(command, Register) and command.service and command.service.name == "bad":
            done(None, BadRequest("it cannot be stored"))
        else:
            write(command, done)

    monkeypatch.setattr(replica, "write_internal", check)
    bad, good = (service(name, externalIPs=["192.0.2.1"]) for name in ("bad", "good"))
    good["metadata"]["annotations"] |= {SYNC + "name": "Good", SYNC + "meta-external-k8s-ns": "x"}
    api: Any = Lists(bad, good)

    async def until_services_are(*names: str) -> None:
        await until(
            lambda: [one.name for one in replica.store.catalog().services(NODE)] == [*names]
        )

    async with background(sync_services(api, replica), "copies"):
        await until_services_are("Good")
        written = len(replica.commands)
        api.services.append("of another shape")
        await asyncio.sleep(0.05)
        assert len(replica.commands) == written, "an unchanged service is not written again"
        api.services.pop()
        good["metadata"]["annotations"][SYNC + "name"] = "good"
        await until_services_are("good")
        del api.services[1]
        await until_services_are()


@pytest.mark.integration
async def test_node_syncs_services_and_keeps_them_during_an_api_outage(
    tmp_path: Path,
) -> None:
    async with ApiServer(tmp_path) as api:
        rights = [
            ("get", "statefulsets", "kv"),
            ("list", "services", ""),
            ("list", "endpointslices", ""),
        ]
        account = api.account("kvnode", *rights)
        api.statefulset("kv", 1)
        api.objects["services", "web"] = service()
        api.objects["services", "db"] = service("db", externalIPs=["192.0.2.7"])
        api.objects["endpointslices", "web-1"] = endpoints("web", "10.0.0.1")
        http, peer = free_ports(2)
        flags = [
            "--bootstrap", "--kubernetes-statefulset=kv", "--kubernetes-services",
            f"--kubernetes-api={api.url}", f"--kubernetes-credentials={account}", "--dns-port=-1",
        ]  # fmt: skip
        async with running([Node("kv-0", tmp_path / "kv-0", http, peer, flags)]) as cluster:
            node = cluster.nodes[0]

            async def found(name: str) -> set[str]:
                url = f"{node.url}/v1/health/service/{name}?passing"
                async with cluster.session.get(url) as response:
                    return {entry["Service"]["Address"] for entry in await response.json()}

            async def is_(name: str, *wanted: str) -> bool:
                return await found(name) == set(wanted)

            await cluster.ready()
            await cluster.until(lambda: is_("web", "10.0.0.1", "10.0.0.8"), "web is copied")
            await cluster.until(lambda: is_("db", "192.0.2.7"), "db is copied")
            api.fault = 500
            del api.objects["services", "db"]
            request_count = len(api.requests)
            await cluster.until(
                lambda: asyncio.sleep(0, len(api.requests) > request_count), "the next request"
            )
            assert await is_("db", "192.0.2.7")
            api.fault = 0
            await cluster.until(lambda: is_("db"), "db is gone")
            await until(lambda: cluster.events("service_deregistered"))
            assert [line["service"] for line in cluster.events("service_deregistered")] == ["db"]
            assert await is_("web", "10.0.0.1", "10.0.0.8")


async def test_many_services_are_compared_over_several_iterations(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(kubernetes_services, "PAGE_SIZE", 50)
    replica, counted = ObservedReplica(), Counted()
    api: Any = Lists(*[service(f"s{number}", externalIPs=["192.0.2.1"]) for number in range(ROWS)])
    sync = partial(kubernetes_services._sync, api, replica)
    await sync()
    for kind in (memory.MemoryEngine, memory.MemorySnapshot):
        counted.watch(kind, monkeypatch)
    await measure(counted, sync)
    assert counted.most <= ROWS_MAX < counted.all
    assert len(replica.commands) == ROWS
