"""Pods survive restarts, new addresses, DNS failures, lost volumes and duplicate pod names."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from tests.suites.deployment.statefulset import (
    NAME,
    StatefulSet,
    events,
    lacks_statefulsets,
    statefulset,
)
from tests.support.chaos.machines import lacks_strace
from tests.support.chaos.sandbox_cluster import SandboxNode
from tests.support.processes import LONG_TIMEOUTS, Writers, check_no_write_lost
from tests.support.waiting import until

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(bool(lacks_statefulsets()), reason=lacks_statefulsets() or "machines"),
]
NAMES = [f"{NAME}-{n}" for n in range(3)]
LEADER = "the current leader"


async def first_boot(pods: StatefulSet, replicas: int) -> None:
    pods.api.statefulset(NAME, replicas)
    pods.start(*range(replicas), expect=replicas)
    await pods.ready()
    await pods.become(*range(replicas))


async def test_rolling_restart_under_load_transfers_leadership_and_loses_no_writes(
    tmp_path: Path,
) -> None:
    """Restart from the highest ordinal down, waiting for readiness, and finally the leader."""
    async with statefulset(tmp_path, 3, replicas=3, flags=LONG_TIMEOUTS) as pods:
        async with Writers(pods.cluster, 4, "w", paced=True) as writers:
            await writers.progress()
            for name in (*reversed(NAMES), LEADER):
                await restart(pods, name)
                await writers.progress()
        for node in pods.pods.values():
            check_no_write_lost(writers, await pods.cluster.dump(node, "w/"))
        await pods.become(0, 1, 2)


async def restart(pods: StatefulSet, name: str) -> None:
    """Restart a pod, or the current leader, and check that the others see no election timeout."""
    leader = await pods.cluster.leader()
    node = leader if name == LEADER else pods.pods[name]
    starts = [(other, other.log_end) for other in pods.cluster.others(node)]
    assert await pods.stop(node.name) == [0]
    assert node is not leader or events(node, "transfer_started")
    pods.start_names([node.name])
    await pods.ready()
    for other, start in starts:
        assert not other.events("became_pre_candidate", since=start), other.tail()


@pytest.mark.gate
async def test_cluster_recovers_when_all_pods_get_new_addresses(tmp_path: Path) -> None:
    """DNS returns the old addresses first, then some of the new ones, then all."""
    async with statefulset(tmp_path, 3, replicas=3) as pods:
        async with Writers(pods.cluster, 4, "w") as writers:
            await writers.progress(50)
        old = {n.replace("-", "_"): pods.pods[n].machine.address for n in NAMES}
        pods.kill(*NAMES)
        pods.move(*NAMES)
        for name in NAMES:
            node = pods.pod(name)
            node.start()
            pods.pods[name] = node
        pods._list()
        pods.publish(NAMES, **old)  # stale: these addresses are no longer in use
        output = await pods.until_readiness_contains(pods[0], "not ready: leader")
        assert "no leader" in output
        pods.publish(NAMES[:2])  # partial
        await pods.ready(0, 1)
        pods.publish(NAMES)
        await pods.ready()
        await pods.become(0, 1, 2)
        for node in pods.pods.values():
            check_no_write_lost(writers, await pods.cluster.dump(node, "w/"))


@pytest.mark.gate
async def test_swapped_addresses_do_not_confuse_peers(tmp_path: Path) -> None:
    """DNS maps each pod to another pod's address, but peers identify themselves on connecting."""
    async with statefulset(tmp_path, 3, replicas=3) as pods:
        await pods.cluster.write(pods[0], "a", "1")
        addresses = [pods[n].machine.address for n in range(3)]
        pods.kill(*NAMES)
        for name in NAMES:
            pods.pods[name] = pods.pod(name)
            pods.pods[name].start()
        pods._list()
        rotated = {n.replace("-", "_"): addresses[i - 1] for i, n in enumerate(NAMES)}
        pods.publish(NAMES, **rotated)
        for node in pods.pods.values():
            await node.started()
        await pods.cluster.put(pods[0], "b", "1")  # the nodes dial while this waits for a leader
        pods.publish(NAMES)
        await pods.ready()
        assert await pods.cluster.get(pods[2], "a") == "1"
        assert not [e for n in NAMES for e in pods.pods[n].events("cluster_founded")][1:]


@pytest.mark.gate
async def test_bootstrap_waits_while_dns_is_down_empty_or_partial(tmp_path: Path) -> None:
    """The cluster bootstraps only after all three nodes have contacted each other."""
    async with statefulset(tmp_path, 3) as pods:
        pods.api.statefulset(NAME, 3)
        pods.silence()
        for name in NAMES:
            pods.pods[name] = pods.pod(name, expect=3)
            pods.pods[name].start()
        pods._list()
        output = await pods.until_readiness_contains(pods[0], "NetworkPolicy")
        assert "port 53 over UDP and TCP" in output
        assert events(pods[0], "discovery_found_nobody")
        assert (await pods.probe(pods[0], "/health/live"))[0] == 200
        pods.publish([])
        await pods.until_readiness_contains(pods[0], "no node is listed yet")
        pods.publish(NAMES[:2])
        await pods.until_readiness_contains(pods[0], "found 2 of 3 expected nodes")
        assert not [
            event for node in pods.pods.values() for event in events(node, "cluster_founded")
        ]
        pods.publish(NAMES)
        await pods.ready()
        await pods.become(0, 1, 2)
        founded = [
            event for node in pods.pods.values() for event in events(node, "cluster_founded")
        ]
        assert len(founded) == 1
        # A later DNS outage is reported but does not affect writes.
        pods.silence()
        await pods.stop(NAMES[2])
        pods.silence()
        pods.pods[NAMES[2]] = pods.pod(NAMES[2])
        pods.pods[NAMES[2]].start()
        pods._list()
        await pods.until_readiness_contains(pods[2], "note discovery")
        await pods.cluster.write(pods[0], "a", "1")


@pytest.mark.gate
async def test_restarted_pod_rejoins_from_a_new_address_while_dns_is_down(tmp_path: Path) -> None:
    async with statefulset(tmp_path, 3, replicas=3, flags=LONG_TIMEOUTS) as pods:
        node = pods[2]
        hints = node.seen_data / "peer-addresses.json"
        await until(lambda: hints.exists() and len(json.loads(hints.read_text())) == 2)
        assert await pods.stop(node.name) == [0]
        pods.silence()
        pods.move(node.name)
        pods.pods[node.name] = pods.pod(node.name)
        node.start()
        pods._list()
        await pods.ready()
        await pods.cluster.write(node, "a", "1")


@pytest.mark.gate
async def test_late_pods_with_bootstrap_expect_do_not_create_a_second_cluster(
    tmp_path: Path,
) -> None:
    """Consul manifests pass -bootstrap-expect to every pod, including those added later."""
    async with statefulset(tmp_path, 5) as pods:
        await first_boot(pods, 5)
        await pods.cluster.write(pods[4], "a", "1")
        pods.kill(*[f"{NAME}-{n}" for n in range(5)])
    async with statefulset(tmp_path / "one", 3) as pods:
        await first_boot(pods, 1)
        pods.kill(NAMES[0])
        # With the whole cluster down, start two empty pods that each expect a cluster of one.
        pods.start(1, 2, expect=1)
        await pods.until_readiness_contains(pods[1], "is not among the 1 pods")
        assert not pods[1].events("cluster_founded")
        pods.start(0, expect=1)
        await pods.become(0, 1, 2)


async def test_pod_with_a_wiped_volume_rejoins(tmp_path: Path) -> None:
    async with statefulset(tmp_path, 3, replicas=3) as pods:
        await pods.cluster.write(pods[0], "a", "1")
        pods.kill(NAMES[0])  # this pod bootstrapped the cluster and still has bootstrap_expect
        pods._known[NAMES[0]].wipe()
        pods.start(0, expect=3)
        await pods.ready()
        await pods.become(0, 1, 2)
        assert await pods.cluster.get(pods[0], "a") == "1"
        assert len(pods._known[NAMES[0]].events("cluster_founded")) <= 1


@pytest.mark.gate
async def test_duplicate_pod_cannot_start_until_the_first_exits(
    tmp_path: Path,
) -> None:
    """A force-deleted pod is still running, on a file system that both pods can write."""
    async with statefulset(tmp_path, 4, replicas=3) as pods:
        old = pods[2]
        others = [pods[0].machine, pods[1].machine, pods.sandbox.clients]
        pods.sandbox.network.cut([old.machine], others)
        newcomer = second_pod(pods, old)
        newcomer.start()
        assert await newcomer.exited() == 1
        output = newcomer.log.read_text()
        assert "is in use by process" in output
        assert "stop the other process" in output
        pods.sandbox.network.heal()
        old.kill()
        newcomer.start()
        pods.pods[NAMES[2]] = newcomer
        pods._known[NAMES[2]] = newcomer
        pods._list()
        pods.publish()
        await pods.ready()
        await pods.become(0, 1, 2)


@pytest.mark.gate
@pytest.mark.skipif(bool(lacks_strace()), reason=lacks_strace() or "strace")
async def test_older_duplicate_pod_exits_when_file_locks_do_not_work(tmp_path: Path) -> None:
    """``flock`` fails with ENOLCK, as on some network file systems, so the epoch on disk decides."""
    no_locks = ["-e", "trace=flock", "-e", "inject=flock:error=ENOLCK"]
    async with statefulset(tmp_path, 4) as pods:
        pods.api.statefulset(NAME, 3)
        for name in NAMES:
            pods.pods[name] = pods.pod(name, expect=3)
            pods.pods[name].start(*(no_locks if name == NAMES[2] else ()))
        pods._list()
        pods.publish()
        await pods.ready()
        old = pods[2]
        newcomer = second_pod(pods, old)
        newcomer.start(*no_locks)
        await pods.cluster.until(lambda: not old.is_running, "the older process exits")
        assert "took this data directory over" in old.log.read_text()
        pods.pods[NAMES[2]] = pods._known[NAMES[2]] = newcomer
        pods._list()
        pods.publish()
        await pods.ready()
        await pods.become(0, 1, 2)
        await pods.cluster.write(pods[0], "a", "1")
        assert await pods.cluster.get(newcomer, "a") == "1"


def second_pod(pods: StatefulSet, first: SandboxNode) -> SandboxNode:
    """Return a pod with the same name and data directory on another host."""
    machine = pods.sandbox.machines[3]
    return replace(
        first, machine=machine, host=machine.address, environment=dict(first.environment),
        directory=first.directory, process=None,
    )  # fmt: skip
