"""Seeds that once found a bug, each with a short description.

A seed's behaviour changes with the simulator, so it may no longer reach the scenario described.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, NamedTuple

from tests.simulation.cluster import Simulation
from tests.simulation.swarm import draw

REGRESSIONS: dict[int, str] = {
    11: "requests that failed immediately were forwarded again in a busy loop",
    44: "a second node with bootstrap_expect=1 bootstrapped its own cluster",
    156: "a bootstrap pledge was released while the cluster ID was being written",
    2010: "a node was notified of its uncommitted removal and quarantined its data",
    600006: "a new leader's wait for its first commit was deducted from a renewed check's TTL",
    6009: "the next leader was not redialled after its uncommitted removal was reverted",
    77000218: "a leader that missed responses kept offering unneeded snapshots",
    63057385838: "a last log write that was zeroed at rest was mistaken for a torn write",
    139554652: "the simulator dialled only a peer's old address for a snapshot",
    299399239090: "the sessions workload kept a lock-delay that the next lock had ended",
    299399239144: "the sessions workload kept an ended lock-delay on another code path",
    284874820192: "the final drain ignored a request that was still in transit",
    246938776313: "a pledged node that was removed before it heard from the cluster hung",
    693362142: "the sessions workload missed a node that joined after its session was created",
    342931440343: "a node removed during a pending update stayed in the catalog for a minute",
    342931439157: "the checker ignored a received snapshot when the log was not reset yet",
    146210523387: "the checker reported a tail replaced by older entries as lost",
    593751862: "the blocking queries workload picked a node while both nodes were down",
    717647990364: "a volume was wiped while another voter had an undetected rollback",
    324703084363: "a single node bootstrapped again on a wiped volume (decision 0006)",
    220: "two new nodes bootstrapped a second cluster while the first was down",
    766970672: "a new leader expired a check before it had applied an inherited, longer TTL",
    572030599069: "quarantined copies filled the volume of a node that was removed repeatedly",
}

MIXED_VERSION_REGRESSIONS: dict[int, str] = {
    966562772: "the upgrades workload counted a member whose removal preceded the new level in the log",
}


class Case(NamedTuple):
    """A regression seed with its own faults and settings."""

    seed: int
    faults: tuple[str, ...]
    settings: dict[str, Any]
    story: str


CASES: tuple[Case, ...] = (
    Case(
        74,
        ("wipe", "remove", "grow", "stop", "power", "transfer", "cut_isolate"),
        {"size": 3, "machines": 5, "pace_s": 0.5, "log_entries_max": 10, "seconds": 15.0},
        "a learner with an old membership could not respond to an unknown leader",
    ),
)


def run_case(case: Case) -> None:
    """Run a regression case with its faults and settings."""
    settings = {
        "apply_steps_max": 200,
        "write_at_once": 2000,
        "precompute_keys_min": 1000,
    } | case.settings
    swarm = replace(
        draw(case.seed, mixed=False, by_lease=False),
        faults=dict.fromkeys(case.faults, 2.0),
        **settings,
    )
    Simulation(case.seed, swarm=swarm).run()
