"""Swarm testing: each seed chooses its own cluster size, timeouts, network, workloads and faults."""

from dataclasses import dataclass, replace

from kvnode.server.core.feature_levels import LEVEL_FLOOR
from tests.suites.simulation.workloads.all_workloads import WORKLOADS
from tests.suites.simulation.workloads.blocking_queries import BlockingQueries
from tests.suites.simulation.workloads.change_feed import WEEK_S, ChangeFeed
from tests.suites.simulation.workloads.kv_extensions import KvExtensions
from tests.suites.simulation.workloads.long_commands import LongCommands
from tests.suites.simulation.workloads.upgrades import Upgrades
from tests.support.clock import derive
from tests.support.network import NetworkConditions
from tests.support.released import PREVIOUS


@dataclass(frozen=True)
class Swarm:
    """The randomized settings of one seed."""

    size: int
    machines: int
    """Total number of machines. The first ``size`` bootstrap, and the rest may join later."""
    tick_s: float
    election_ticks: int
    heartbeat_ticks: int
    log_entries_max: int
    history_entries_max: int
    history_keep_s: float
    disk_latency_s: float
    disk_stall: float
    """Probability of a write that takes a hundred times as long."""
    weather: NetworkConditions
    clients: int
    keys: int
    think_s: float
    operations: int
    """Approximate limit on client operations in the safety phase. It is low because more seeds find
    more bugs than longer runs do.
    """
    pace_s: float
    """Mean time between two faults."""
    faults: dict[str, float]
    """Relative weight of each kind of fault."""
    clock_spread: float
    dns: float
    """Probability that discovery fails or returns partial results."""
    seconds: float
    heal_all: bool
    workloads: dict[str, float]
    """Relative weight of each workload."""
    release: str
    """If set, nodes start on this version and are upgraded and downgraded individually."""
    release_level: int = LEVEL_FLOOR
    """The feature level that the release announces. A lower one imitates an older release, whose nodes are
    upgraded one at a time against the manual's advice, and never downgraded. The release's own floor is the
    lowest level that it can imitate.
    """
    apply_steps_max: int = 200
    """Apply steps per event-loop iteration. A low value spreads most batches over several."""
    write_at_once: int = 2000
    """Batches with more rows than this are written by the worker thread."""
    precompute_keys_min: int = 1000
    """Minimum number of keys for which a recursive delete is precomputed."""
    record_s: float = 0.0
    """Simulated CPU seconds per store record read or written."""
    long_write_bytes: int = 4096
    unapplied_bytes_max: int = 2 << 20
    """When this and ``long_write_bytes`` are low, small writes overtake queued large ones."""
    by_lease: bool = False
    """Whether leaders serve lease reads and nodes have different election timeouts."""


FAULTS = (
    "crash",
    "power",
    "crash_all",
    "pause",
    "cut_isolate",
    "cut_halves",
    "cut_bridge",
    "cut_ring",
    "cut_one_way",
    "clog",
    "storm",
    "disk_error",
    "full_disk",
    "bit_flip",
    "slow_disk",
    "transfer",
    "stop",
    "wipe",
    "remove",
    "grow",
    "move",
)

MORE_FAULTS = (
    "clock_rate",
    "clock_step",
    "dns_empty",
    "dns_partial",
    "dns_stale",
    "dns_failing",
    "double_burst",
    "delay_long",
    "roll_back",
    "clone",
    "misdirect",
    "wipe_crash",
)
"""Faults chosen by a separate generator, so that they do not change a seed's other settings."""


MISHAPS = ("operator", "latent_corruption", "wrong_time")
"""The faults of ``mishaps.py``."""


SPACE_FAULTS = {"full_volume": 0.15, "large_values": 0.15, "slow_agent": 0.3}
"""Faults for the disk-space policy, and the share of the seeds that use each."""


ABSENCE = "absence"
"""Tens of thousands of writes during a partition. Expensive, so few seeds use it, and only once."""


USURPERS = ("usurp_restart", "usurp_delay", "usurp_pause")
"""Faults that attack leader leases. Used only with lease reads."""
LEASE_SPREAD = 0.1
"""The largest clock rate error for which leases are safe."""


def draw(seed: int, *, mixed: bool | None = None, by_lease: bool | None = None) -> Swarm:
    """Return the settings of a seed. ``mixed`` and ``by_lease`` override its random choices."""
    if mixed is None:
        mixed = derive(seed, "versions").random() < 0.3
    rng = derive(seed, "swarm")
    size = rng.choice((1, 2, 3, 3, 3, 3, 4, 5, 5, 7))
    chosen = [fault for fault in FAULTS if rng.random() < 0.45]
    more = derive(seed, "swarm/more")
    extra = {fault: more.choice((0.5, 1.0, 2.0)) for fault in MORE_FAULTS if more.random() < 0.3}
    extra |= {fault: 1.0 for fault in MISHAPS if derive(seed, f"swarm/{fault}").random() < 0.2}
    workloads = {kind.name: weight for kind in WORKLOADS if (weight := kind.draw(seed))}
    if not mixed and size > 2 and derive(seed, "swarm/absence").random() < 0.05:
        extra[ABSENCE] = 5.0
    if derive(seed, "swarm/nearly full").random() < 0.3:
        extra["nearly_full"] = 3.0
    for fault, share in SPACE_FAULTS.items():
        if not mixed and derive(seed, f"swarm/{fault}").random() < share:
            extra[fault] = 2.0
    if derive(seed, "swarm/freeze leader").random() < 0.1:
        extra["freeze_leader"] = 1.0
    if not mixed and derive(seed, "swarm/bystander").random() < 0.2:
        extra["bystander"] = 3.0
    if mixed:
        extra["version"] = 4.0
        workloads[Upgrades.name] = 1.0
        workloads.pop(BlockingQueries.name, None)  # It needs the current HTTP code.
    tick_s = rng.choice((0.01, 0.02, 0.05, 0.05))
    in_turns = derive(seed, "swarm/apply")
    slow = in_turns.random() < 0.3
    lanes = derive(seed, "swarm/long writes")
    narrow = lanes.random() < 0.3
    drawn = Swarm(
        size=size,
        machines=size + rng.choice((0, 0, 1, 2)),
        tick_s=tick_s,
        election_ticks=rng.choice((10, 20)),
        heartbeat_ticks=rng.choice((1, 2, 4)),
        log_entries_max=rng.choice((4, 10, 40, 200, 20_000)),
        # Use a separate generator, because trimming the history shifts the indexes of other workloads.
        history_entries_max=ChangeFeed.window(seed) if ChangeFeed.draw(seed) else 100_000,
        history_keep_s=ChangeFeed.keep_s(seed) if ChangeFeed.draw(seed) else WEEK_S,
        disk_latency_s=rng.choice((0.0002, 0.001, 0.005, 0.02)),
        disk_stall=rng.choice((0.0, 0.0, 0.01)),
        weather=NetworkConditions(
            delay_max=rng.choice((0.001, 0.005, 0.02)),
            slow=rng.choice((0.0, 0.0, 0.02)),
            slow_max=rng.choice((0.1, 0.5)),
            loss=rng.choice((0.0, 0.0, 0.02, 0.1)),
            double=rng.choice((0.0, 0.0, 0.05)),
            reorder=rng.random() < 0.3,
            breaks=rng.choice((0.0, 0.0, 0.001, 0.01)),
        ),
        clients=rng.choice((2, 4, 8)),
        keys=rng.choice((1, 3, 10)),
        think_s=rng.choice((0.002, 0.02, 0.1)),
        pace_s=rng.choice((0.3, 1.0, 3.0)),
        faults={fault: rng.choice((1.0, 2.0, 5.0)) for fault in chosen} | extra,
        clock_spread=rng.choice((0.0, 0.0, 0.1, 0.5)),
        dns=rng.choice((0.0, 0.0, 0.2, 0.6)),
        seconds=rng.choice((10.0, 20.0, 40.0, 60.0)),
        heal_all=rng.random() < 0.7,
        operations=more.choice((200, 600, 2000)),
        workloads=workloads,
        release=PREVIOUS if mixed else "",
        release_level=LEVEL_FLOOR
        - (derive(seed, "release").randrange(2 * LEVEL_FLOOR) < LEVEL_FLOOR),
        apply_steps_max=in_turns.choice((1, 3, 20)) if slow else 200,
        write_at_once=in_turns.choice((0, 6, 20)) if slow else 2000,
        precompute_keys_min=derive(seed, "swarm/prepared").choice((1, 2, 1000)),
        long_write_bytes=lanes.choice((0, 20, 40)) if narrow else 4096,
        unapplied_bytes_max=lanes.choice((1, 200, 1000)) if narrow else 2 << 20,
    )
    if by_lease is None:
        has_good_clocks = drawn.clock_spread <= LEASE_SPREAD
        by_lease = has_good_clocks and derive(seed, "swarm/lease").random() < 0.3
    return _with_leases(drawn) if by_lease else drawn


def _with_leases(swarm: Swarm) -> Swarm:
    """Enable lease reads, limit clock drift to the safe range, and add the lease faults."""
    return replace(
        swarm,
        by_lease=True,
        clock_spread=min(LEASE_SPREAD, swarm.clock_spread),
        faults=swarm.faults | dict.fromkeys(USURPERS, 1.0) if swarm.faults else {},
    )


def for_leases(seed: int) -> Swarm:
    """Return settings for three nodes with leases that outlast a restart, and infrequent faults.

    Writes are rare, so that a partitioned node's log stays current enough to win an election.
    """
    return replace(
        draw(seed, mixed=False, by_lease=True),
        size=3,
        machines=3,
        tick_s=0.05,
        election_ticks=20,
        heartbeat_ticks=2,
        disk_latency_s=0.0002,
        disk_stall=0.0,
        weather=NetworkConditions(),
        clients=1,
        think_s=5.0,
        pace_s=5.0,
        dns=0.0,
        seconds=60.0,
    )


def for_clocks(seed: int) -> Swarm:
    """Return settings in which keys and old values expire under one wrong clock, elections and outages."""
    drawn, rng = draw(seed, by_lease=False), derive(seed, "swarm/clocks")
    size = rng.choice((1, 2, 3, 3, 3, 5))
    others = ("crash", "crash_all", "pause", "transfer", "cut_isolate", "clock_step", "clock_rate")
    faults = {fault: 1.0 for fault in others if rng.random() < 0.6} | {"wrong_time": 3.0}
    workloads = {KvExtensions.name: 5.0, ChangeFeed.name: 1.0}
    if drawn.release:
        faults["version"], workloads[Upgrades.name] = 2.0, 0.5
    return replace(
        drawn,
        size=size,
        machines=size,
        tick_s=0.05,
        election_ticks=20,
        heartbeat_ticks=4,
        history_keep_s=rng.choice((2.0, 5.0, 10.0)),
        clients=2,
        think_s=0.3,
        pace_s=rng.choice((1.0, 3.0)),
        faults=faults,
        dns=0.0,
        seconds=20.0,
        workloads=workloads,
    )


def undisturbed(seed: int) -> Swarm:
    """Return settings for long commands without faults.

    Each record takes a few hundred times longer than in reality, so thousands of keys act like a
    million.
    """
    drawn = draw(seed, mixed=False, by_lease=False)
    return replace(
        drawn,
        size=max(3, drawn.size),
        machines=max(3, drawn.size),
        tick_s=0.05,
        election_ticks=10,
        heartbeat_ticks=min(2, drawn.heartbeat_ticks),
        disk_stall=0.0,
        weather=NetworkConditions(),
        clients=3,
        operations=600,
        history_entries_max=100_000,
        history_keep_s=WEEK_S,
        faults={},
        heal_all=True,
        clock_spread=0.0,
        dns=0.0,
        seconds=10.0,
        workloads={LongCommands.name: 5.0},
        apply_steps_max=50,
        write_at_once=100,
        precompute_keys_min=100 if seed % 2 else 10**9,  # Even seeds never precompute.
        record_s=0.0004,
    )
