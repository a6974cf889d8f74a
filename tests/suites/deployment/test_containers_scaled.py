"""Scale down containers that use the chart's arguments, mounts and Role, with a fake API server."""

from __future__ import annotations

import asyncio
import os
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.suites.deployment.containers import (
    SUBNET,
    Network,
    Pod,
    World,
    build_image,
    flags_of,
    lacks_containers,
    network,
)
from tests.support.chaos.netswitch import enter_network
from tests.support.deployment.api_server import ApiServer
from tests.support.deployment.charts import Object, render, the
from tests.support.waiting import HANG_S, block_until

pytestmark = [
    pytest.mark.soak,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(bool(lacks_containers()), reason=lacks_containers() or "containers"),
]
PORT = 6443


def rights(objects: list[Object]) -> set[tuple[str, str, str]]:
    """Convert the chart's Role to the permissions of the fake API server."""
    return {
        (verb, resource, name)
        for rule in the(objects, "Role")["rules"]
        for verb in rule["verbs"]
        for resource in rule["resources"]
        for name in rule.get("resourceNames", [""])
    }


def listening(net: Network) -> socket.socket:
    """Return a listening socket in the bridge's namespace, for a server in this process."""
    home = os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)
    try:
        enter_network(f"/proc/{net.hub.pid}/ns/net")
        try:
            sock = socket.create_server((f"{SUBNET}.1", PORT))
        finally:
            enter_network(f"/proc/thread-self/fd/{home}")
    finally:
        os.close(home)
    sock.setblocking(False)
    return sock


@contextmanager
def api_server(net: Network, folder: Path) -> Iterator[ApiServer]:
    """Run the fake API server on the bridge, in its own thread."""
    server = ApiServer(folder, names=[f"{SUBNET}.1"])
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        asyncio.run_coroutine_threadsafe(server.start(listening(net)), loop).result(HANG_S)
        yield server
    finally:
        asyncio.run_coroutine_threadsafe(server.stop(), loop).result(HANG_S)
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


def test_scaling_down_in_one_step_removes_members_and_they_rejoin(tmp_path: Path) -> None:
    """Scale from 3 to 1 and back to 3, as ``kubectl scale`` does."""
    build_image()
    world = World(render("helm-4"), tmp_path)
    pods: dict[int, Pod] = {}
    with network() as net, api_server(net, tmp_path / "kubernetes") as api:
        account = api.account("kvnode", *rights(world.objects))

        def publish() -> None:
            net.publish({pod.name: pod.address for pod in pods.values()})

        def start(*ordinals: int) -> None:
            for ordinal in ordinals:
                name = f"kvnode-{ordinal}"
                flags, words = flags_of(world, name)
                (mounted,) = (tmp_path / name).glob("*-api-access")
                for file in account.iterdir():  # as the kubelet does
                    (mounted / file.name).write_bytes(file.read_bytes())
                flags += ["--env", f"KUBERNETES_SERVICE_HOST={SUBNET}.1"]
                flags += ["--env", f"KUBERNETES_SERVICE_PORT={PORT}"]
                pods[ordinal] = Pod(name, net, flags, words)
                pods[ordinal].start()
            publish()
            for ordinal in ordinals:
                block_until(pods[ordinal].is_ready, f"kvnode-{ordinal} to be ready")

        def voters() -> list[str]:
            text = pods[0].execute("kvnode", "operator", "raft", "list-peers")
            return sorted(line.split()[0] for line in text.splitlines()[1:] if " true " in line)

        try:
            api.statefulset("kvnode", 3)
            start(0, 1, 2)
            assert pods[0].http("/kv/a", "--data-binary", "b")[0] == 200
            api.statefulset("kvnode", 1)
            going = [pods.pop(1), pods.pop(2)]
            with ThreadPoolExecutor(2) as pool:
                assert list(pool.map(Pod.stop, going)) == [0, 0]
            publish()
            assert voters() == ["kvnode-0"]
            assert pods[0].http("/kv/a", "--data-binary", "c")[0] == 200
            api.statefulset("kvnode", 3)
            start(1, 2)
            block_until(lambda: voters() == ["kvnode-0", "kvnode-1", "kvnode-2"], "three voters")
            assert pods[2].http("/kv/a")[1] == "c"
            assert not [e for e in pods[0].events() if e["event"] == "scale_unknown"]
        finally:
            for pod in pods.values():
                pod.remove()
