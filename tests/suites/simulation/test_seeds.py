"""Cluster simulations that cover every fault, workload and release.

Each seed checks safety under faults, then liveness, then linearizability. ``soak.py`` explores new seeds.
"""

import os
import subprocess
import sys
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Any

import pytest

from kvnode.server.core.feature_levels import LEVEL_FLOOR
from kvnode.server.core.store.commands.table import DECLARATIONS
from tests.suites.simulation.cluster import run_seed
from tests.suites.simulation.nemesis import Nemesis
from tests.suites.simulation.swarm import USURPERS, Swarm, draw, for_clocks, undisturbed
from tests.suites.simulation.workloads.all_workloads import WORKLOADS
from tests.suites.simulation.workloads.base import Workload
from tests.support.launcher import ROOT
from tests.support.network import NetworkConditions
from tests.support.released import PREVIOUS
from tests.support.seeds import BASE_SEED
from tests.support.tiers import sized, soak

FAULTS = [name.removeprefix("_fault_") for name in vars(Nemesis) if name.startswith("_fault_")]

FAULT_EFFECTS = {
    **dict.fromkeys(("bit_flip", "misdirect", "lost_writes"), "file corrupted"),
    **dict.fromkeys(("wipe", "wipe_crash"), "wiped"),
    **dict.fromkeys(USURPERS, "lease attacked"),
    "absence": "long absence",
    "bystander": "event second_cluster_found",
    "clone": "volume cloned",
    "disk_error": "stopped by DiskFailed",
    "full_volume": "event volume_full",
    "large_values": "event volume_nearly_full",
    "slow_agent": "slow snapshot",
    "grow": "node added",
    "latent_corruption": "event corruption_found",
    "operator": "leave succeeded",
    "nearly_full": "event state_discarded",
    "remove": "removed",
    "roll_back": "volume rolled back",
    "scale": "event left_cluster",
    "transfer": "transfer requested",
}
"""For faults with a precondition, the coverage counter that shows that they took effect."""

WORKLOAD_EFFECTS = {
    "blocking queries": ["watchers poked"],
    "change feed": [
        "feed read",
        "past read",
        "purged value read",
        "history trimmed",
        "retained value read",
    ],
    "heartbeats": ["heartbeat without an entry", "heartbeats ended"],
    "quotas": ["quota exceeded"],
    "restores": ["restored"],
    "sessions": ["lock taken", "session renewed", "session expired"],
}


def cover(settings: Callable[[int], Swarm], counters: Iterable[str], seeds_min: int = 1) -> None:
    """Run consecutive seeds, all of which must pass, until each coverage counter was incremented."""
    missing = set(counters)
    for count, seed in enumerate(range(BASE_SEED, BASE_SEED + 60), 1):
        outcome = run_seed(seed, swarm=settings(seed))
        if outcome.operations > 20:
            missing -= outcome.notes.keys()
            if not missing and count >= seeds_min:
                return
    pytest.fail(f"no seed reached {sorted(missing)}")


def short(seed: int, faults: Iterable[str], workloads: Iterable[str], **changes: Any) -> Swarm:
    """Return the settings of a few seconds on three nodes."""
    swarm = replace(
        draw(seed, mixed=False, by_lease=False), size=3, machines=4, seconds=6.0, pace_s=0.8,
        tick_s=0.05, election_ticks=10, heartbeat_ticks=2, clock_spread=0.1, log_entries_max=40,
        weather=NetworkConditions(), disk_latency_s=0.001, dns=0.0, heal_all=True,
        clients=3, operations=120, think_s=0.02,
        faults=dict.fromkeys(faults, 1.0), workloads=dict.fromkeys(workloads, 1.0),
    )  # fmt: skip
    return replace(swarm, **changes)


@pytest.mark.integration
@pytest.mark.parametrize("fault", [fault for fault in FAULTS if fault != "version"])
def test_invariants_hold_under_each_fault(fault: str) -> None:
    faults, changes = [fault], {"by_lease": fault in USURPERS}
    if fault in {"clone", "roll_back"}:  # A copy becomes outdated only through a restart.
        faults, changes = [fault, "crash"], {"seconds": 15.0}
    elif fault in {"nearly_full", "slow_agent"}:
        changes = {"log_entries_max": 4}
    elif fault.startswith("dns"):  # Members use discovery only to find nodes that have moved.
        faults.append("move")
    cover(
        lambda seed: short(seed, faults, ["keys"], **changes),
        [FAULT_EFFECTS.get(fault, f"fault {fault}")],
    )


@pytest.mark.integration
@pytest.mark.parametrize("kind", WORKLOADS, ids=lambda kind: kind.name)
def test_invariants_hold_for_each_workload(kind: type[Workload]) -> None:
    changes = {"operations": 300, "history_entries_max": 30, "history_keep_s": 3.0, "pace_s": 1.5}
    # Two are proposed only after minutes, and the third only by the previous release.
    unreached = {"ReapLockDelays", "ReapIdempotencyKeys", "KvCountdowns"}
    commands = {each.__name__ for each in kind.commands} - unreached
    cover(
        lambda seed: short(seed, ["power", "cut_isolate"], [kind.name], **changes),
        [*WORKLOAD_EFFECTS.get(kind.name, ()), *commands],
    )


def test_every_command_has_a_workload() -> None:
    assert {command for kind in WORKLOADS for command in kind.commands} == set(DECLARATIONS)


@pytest.mark.integration
@pytest.mark.parametrize("level", [LEVEL_FLOOR - 1, LEVEL_FLOOR])
def test_invariants_hold_during_an_upgrade(level: int) -> None:
    names = [k.name for k in WORKLOADS if any(k.weights) and k.name != "blocking queries"]
    changes = {"release_level": level, "seconds": 10.0, "operations": 400, "pace_s": 1.5}
    steps = ["upgraded from", "completed the upgrade from"]
    steps += ["downgraded to"] if level == LEVEL_FLOOR else []
    cover(
        lambda seed: short(seed, ["version"], [*names, "upgrades"], release=PREVIOUS, **changes),
        [f"{step} level {level}" for step in steps],
    )


def test_each_weighted_workload_is_selected_by_some_seed_under_a_unique_name() -> None:
    selected = {name for seed in range(40) for name in draw(seed, mixed=False).workloads}
    assert selected == {kind.name for kind in WORKLOADS if any(kind.weights)}
    assert len({kind.name for kind in WORKLOADS}) == len(WORKLOADS)


@pytest.mark.ci_cases(2)
@pytest.mark.integration
@pytest.mark.parametrize("number", range(12))
def test_invariants_hold_with_random_settings(number: int) -> None:
    run_seed(BASE_SEED + number)


def with_full_volumes(seed: int) -> Swarm:
    faults = {"full_volume": 4.0, "power": 1.0, "cut_isolate": 1.0}
    return replace(draw(seed, mixed=False, by_lease=False), faults=faults, pace_s=2.0, seconds=20.0)


@pytest.mark.gate
@pytest.mark.integration
def test_watch_is_woken_after_a_snapshot_has_interrupted_the_notifications() -> None:
    seed = 492216883
    run_seed(seed, swarm=with_full_volumes(seed))


@pytest.mark.gate
@pytest.mark.integration
@sized("seeds", 1, 10)
def test_full_volume_loses_nothing(seeds: int) -> None:
    """Such a node acknowledges no entries, still votes, and catches up when space is freed."""
    cover(
        with_full_volumes,
        ["event volume_full", "event volume_nearly_full", "event volume_handed_over"],
        seeds,
    )


@pytest.mark.gate
@pytest.mark.integration
@sized("seeds", 2, 8)
def test_long_command_causes_no_election(seeds: int) -> None:
    commands = ("RestoreFinish", "SessionDestroy", "KvDeleteTree", "KvCopy", "Txn")
    cover(undisturbed, [f"long {name}" for name in commands], seeds)


@pytest.mark.gate
@pytest.mark.integration
@sized("seeds", 1, 8)
def test_long_command_is_applied_on_all_nodes_under_faults(seeds: int) -> None:
    """In mixed-version clusters, a released build may lose leadership but must not lose data."""
    changes = {"workloads": {"long commands": 5.0}, "record_s": 0.0001, "seconds": 15.0}
    cover(lambda seed: replace(draw(seed, by_lease=False), **changes), [], seeds)


@pytest.mark.gate
@pytest.mark.integration
@sized("seeds", 3, 40)
def test_restore_is_atomic(seeds: int) -> None:
    cover(
        lambda seed: replace(draw(seed, by_lease=False), workloads={"restores": 5.0}),
        ["restored", "restored completely", "restore overtaken", "restore unsound"],
        seeds,
    )


def statefulset(seed: int) -> Swarm:
    """Return the seed's settings with a StatefulSet of up to five pods, resized every few seconds."""
    drawn = draw(seed, by_lease=False)
    faults = {kind: weight for kind, weight in drawn.faults.items() if kind not in ("grow", "wipe")}
    total = sum(faults.values())
    return replace(
        drawn, machines=5, size=(1, 3, 5)[seed % 3], faults=faults | {"scale": max(3.0, total)},
        seconds=min(drawn.seconds, 30.0), pace_s=max(drawn.pace_s, 1.0), heal_all=True,
    )  # fmt: skip


@pytest.mark.gate
@pytest.mark.integration
@sized("seeds", 3, 20)
def test_scaling_loses_nothing_on_any_removal_path(seeds: int) -> None:
    events = ("left_cluster", "scaled_away_member_removed", "removal_not_reached", "scale_unknown")
    cover(statefulset, [f"event {name}" for name in events], seeds)


def _trace_hash(seed: int, hash_seed: str) -> str:
    found = subprocess.run(
        [sys.executable, "-m", "tests.suites.simulation.run", "--seed", str(seed)],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": hash_seed},
        check=True,
        capture_output=True,
        text=True,
    )
    return found.stdout.split("trace_hash='")[1].split("'")[0]


@pytest.mark.integration
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("number", [0, *soak(1, 2, 3)])
def test_seed_produces_an_identical_trace(number: int) -> None:
    """The trace must not depend on the iteration order of string sets, which varies by process."""
    assert _trace_hash(BASE_SEED + number, "1") == _trace_hash(BASE_SEED + number, "2")


@pytest.mark.gate
def test_expiry_under_one_wrong_clock() -> None:
    cover(for_clocks, ["machine frozen", "key expired"], 10)


@pytest.mark.gate
@pytest.mark.integration
def test_no_machine_is_frozen_under_lease_reads() -> None:
    """This seed would freeze the leader, with its lease, until it has a successor."""
    seed = 348292862
    outcome = run_seed(seed, swarm=draw(seed, by_lease=True))
    assert "fault wrong_time" in outcome.notes
    assert "machine frozen" not in outcome.notes
