"""Pods survive restarts, new addresses, DNS failures, lost volumes and duplicate pod names."""

from __future__ import annotations

import asyncio
import time
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from tests.chaos.lab import LabNode
from tests.chaos.machines import lacks_strace
from tests.chaos.processes import Writers, check_kept, in_one_of_three
from tests.deployment.statefulset import (
    NAME,
    StatefulSet,
    events,
    eventually,
    lacks_statefulsets,
    statefulset,
)

pytestmark = [
    pytest.mark.chaos,
    pytest.mark.timeout(240),
    pytest.mark.skipif(bool(lacks_statefulsets()), reason=lacks_statefulsets() or "machines"),
]
NAMES = [f"{NAME}-{n}" for n in range(3)]
LEADER = "the current leader"


async def first_boot(made: StatefulSet, replicas: int) -> None:
    made.api.statefulset(NAME, replicas)
    made.start(*range(replicas), expect=replicas)
    await made.ready()
    await made.become(*range(replicas))


async def test_rolling_restart_under_load_transfers_leadership_and_loses_no_writes(
    tmp_path: Path,
) -> None:
    """Restart from the highest ordinal down, waiting for readiness, and finally the leader."""
    async with statefulset(tmp_path, 3, replicas=3) as made:
        async with Writers(made.cluster, 4, "w") as writers:
            await writers.first_after(0.0, 10.0)
            for name in (*reversed(NAMES), LEADER):
                await in_one_of_three(partial(restart, made, name, writers))
        for node in made.pods.values():
            check_kept(writers, await made.cluster.dump(node, "w/"))
        await made.become(0, 1, 2)


async def restart(made: StatefulSet, name: str, writers: Writers) -> list[str]:
    """Restart a pod, or the current leader, and return the disruptions that this caused."""
    leader = await made.cluster.lab_leader()
    node = leader if name == LEADER else made.pods[name]
    began = time.monotonic()
    elections_before = len(made.cluster.events("became_pre_candidate"))
    assert await made.stop(node.name) == [0]
    trouble = []
    if node is leader and not events(node, "transfer_started"):
        trouble.append("the leader stopped without transferring leadership")
    made.start_names([node.name])
    await made.ready()
    if len(made.cluster.events("became_pre_candidate")) > elections_before:
        trouble.append("an election timeout instead of a leadership transfer")
    gap = writers.longest_gap(began)
    if gap >= 2.0:
        trouble.append(f"nothing was written for {gap:.1f} s")
    return trouble


async def test_cluster_recovers_when_all_pods_get_new_addresses(tmp_path: Path) -> None:
    """DNS returns the old addresses first, then some of the new ones, then all."""
    async with statefulset(tmp_path, 3, replicas=3) as made:
        async with Writers(made.cluster, 4, "w") as writers:
            await writers.first_after(0.0, 10.0)
            await asyncio.sleep(0.3)
        old = {n.replace("-", "_"): made.pods[n].machine.address for n in NAMES}
        made.kill(*NAMES)
        made.move(*NAMES)
        for name in NAMES:
            node = made.pod(name)
            node.start()
            made.pods[name] = node
        made._list()
        made.publish(NAMES, **old)  # stale: these addresses are no longer in use
        output = await made.until_says(made[0], "not ready: leader")
        assert "no leader" in output
        made.publish(NAMES[:2])  # partial
        await made.ready(0, 1)
        made.publish(NAMES)
        await made.ready()
        await made.become(0, 1, 2)
        for node in made.pods.values():
            check_kept(writers, await made.cluster.dump(node, "w/"))


async def test_swapped_addresses_do_not_confuse_peers(tmp_path: Path) -> None:
    """DNS maps each pod to another pod's address, but peers identify themselves on connecting."""
    async with statefulset(tmp_path, 3, replicas=3) as made:
        await made.cluster.write(made[0], "a", "1")
        addresses = [made[n].machine.address for n in range(3)]
        made.kill(*NAMES)
        for name in NAMES:
            made.pods[name] = made.pod(name)
            made.pods[name].start()
        made._list()
        rotated = {n.replace("-", "_"): addresses[i - 1] for i, n in enumerate(NAMES)}
        made.publish(NAMES, **rotated)
        await asyncio.sleep(3.0)
        made.publish(NAMES)
        await made.ready()
        assert await made.cluster.get(made[2], "a") == "1"
        assert not [e for n in NAMES for e in made.pods[n].events("cluster_founded")][1:]


async def test_bootstrap_waits_while_dns_is_down_empty_or_partial(tmp_path: Path) -> None:
    """The cluster bootstraps only after all three nodes have contacted each other."""
    async with statefulset(tmp_path, 3) as made:
        made.api.statefulset(NAME, 3)
        made.silence()
        for name in NAMES:
            made.pods[name] = made.pod(name, expect=3)
            made.pods[name].start()
        made._list()
        output = await made.until_says(made[0], "NetworkPolicy")
        assert "port 53 over UDP and TCP" in output
        assert events(made[0], "discovery_found_nobody")
        assert (await made.says(made[0], "/health/live"))[0] == 200
        made.publish([])
        await made.until_says(made[0], "no node is listed yet")
        made.publish(NAMES[:2])
        await made.until_says(made[0], "found 2 of 3 expected nodes")
        assert not [
            event for node in made.pods.values() for event in events(node, "cluster_founded")
        ]
        made.publish(NAMES)
        await made.ready()
        await made.become(0, 1, 2)
        founded = [
            event for node in made.pods.values() for event in events(node, "cluster_founded")
        ]
        assert len(founded) == 1
        # A later DNS outage is reported but does not affect writes.
        made.silence()
        await made.stop(NAMES[2])
        made.silence()
        made.pods[NAMES[2]] = made.pod(NAMES[2])
        made.pods[NAMES[2]].start()
        made._list()
        await made.until_says(made[2], "note discovery")
        await made.cluster.write(made[0], "a", "1")


async def test_late_pods_with_bootstrap_expect_do_not_create_a_second_cluster(
    tmp_path: Path,
) -> None:
    """Consul manifests pass -bootstrap-expect to every pod, including those added later."""
    async with statefulset(tmp_path, 5) as made:
        await first_boot(made, 5)
        await made.cluster.write(made[4], "a", "1")
        made.kill(*[f"{NAME}-{n}" for n in range(5)])
    async with statefulset(tmp_path / "one", 3) as made:
        await first_boot(made, 1)
        made.kill(NAMES[0])
        # With the whole cluster down, start two empty pods that each expect a cluster of one.
        made.start(1, 2, expect=1)
        await made.until_says(made[1], "is not among the 1 pods")
        assert not made[1].events("cluster_founded")
        made.start(0, expect=1)
        await made.become(0, 1, 2)


async def test_pod_with_a_wiped_volume_rejoins(tmp_path: Path) -> None:
    async with statefulset(tmp_path, 3, replicas=3) as made:
        await made.cluster.write(made[0], "a", "1")
        made.kill(NAMES[0])  # this pod bootstrapped the cluster and still has bootstrap_expect
        made._known[NAMES[0]].wipe()
        made.start(0, expect=3)
        await made.ready()
        await made.become(0, 1, 2)
        assert await made.cluster.get(made[0], "a") == "1"
        assert len(made._known[NAMES[0]].events("cluster_founded")) <= 1


async def test_duplicate_pod_cannot_start_until_the_first_exits(
    tmp_path: Path,
) -> None:
    """A force-deleted pod is still running, on a file system that both pods can write."""
    async with statefulset(tmp_path, 4, replicas=3) as made:
        old = made[2]
        others = [made[0].machine, made[1].machine, made.lab.clients]
        made.lab.network.cut([old.machine], others)
        newcomer = second_pod(made, old)
        newcomer.start()
        await eventually(lambda: not newcomer.is_running, "the duplicate pod did not exit")
        assert newcomer.process is not None
        assert newcomer.process.returncode == 1
        output = newcomer.log.read_text()
        assert "is in use by process" in output
        assert "stop the other process" in output
        made.lab.network.heal()
        old.kill()
        newcomer.start()
        made.pods[NAMES[2]] = newcomer
        made._known[NAMES[2]] = newcomer
        made._list()
        made.publish()
        await made.ready()
        await made.become(0, 1, 2)


@pytest.mark.skipif(bool(lacks_strace()), reason=lacks_strace() or "strace")
async def test_older_duplicate_pod_exits_when_file_locks_do_not_work(tmp_path: Path) -> None:
    """``flock`` fails with ENOLCK, as on some network file systems, so the epoch on disk decides."""
    no_locks = ["-e", "trace=flock", "-e", "inject=flock:error=ENOLCK"]
    async with statefulset(tmp_path, 4) as made:
        made.api.statefulset(NAME, 3)
        for name in NAMES:
            made.pods[name] = made.pod(name, expect=3)
            made.pods[name].start(*(no_locks if name == NAMES[2] else ()))
        made._list()
        made.publish()
        await made.ready()
        old = made[2]
        newcomer = second_pod(made, old)
        newcomer.start(*no_locks)

        async def has_exited() -> bool:
            return not old.is_running

        await made.cluster.until(has_exited, "the older process exits", 30.0)
        assert "took this data directory over" in old.log.read_text()
        made.pods[NAMES[2]] = made._known[NAMES[2]] = newcomer
        made._list()
        made.publish()
        await made.ready()
        await made.become(0, 1, 2)
        await made.cluster.put(made[0], "a", "1")
        assert await made.cluster.get(newcomer, "a") == "1"


def second_pod(made: StatefulSet, first: LabNode) -> LabNode:
    """Return a pod with the same name and data directory on another host."""
    machine = made.lab.machines[3]
    return replace(
        first, machine=machine, host=machine.address, environment=dict(first.environment),
        directory=first.directory, process=None,
    )  # fmt: skip
