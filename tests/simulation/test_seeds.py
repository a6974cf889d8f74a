"""Cluster simulations under fault injection, with regression seeds and new seeds.

The first seed is derived from the source (``tests.source``), so each change runs new seeds and each
commit is reproducible. ``KVNODE_SIM_SEEDS`` sets the number of seeds (default 240), and
``KVNODE_SIM_BASE`` overrides the first one. A failure prints the command that reproduces it.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable

import pytest

from tests.simulation.cluster import run_seed
from tests.simulation.regressions import (
    CASES,
    MIXED_VERSION_REGRESSIONS,
    REGRESSIONS,
    Case,
    run_case,
)
from tests.simulation.soak import Coverage, run_many
from tests.simulation.swarm import draw
from tests.support.launcher import ROOT
from tests.support.seeds import BASE_SEED

COUNT = int(os.environ.get("KVNODE_SIM_SEEDS", "240"))
HOURS_MIN = 1.8
"""Minimum simulated cluster-hours. More seeds are run if the first batch falls short."""


LATER = pytest.mark.integration
"""Excludes seeds that take several seconds from the quick tests."""


@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=LATER)])
def test_cluster_invariants_hold(seed: int) -> None:
    """A sample for the quick run."""
    run_seed(seed, mixed=False)


@pytest.mark.parametrize(
    "seed", [16, *(pytest.param(seed, marks=LATER) for seed in (3, 9, *MIXED_VERSION_REGRESSIONS))]
)
def test_mixed_version_cluster_invariants_hold(seed: int) -> None:
    """Nodes start on the released build, and are upgraded and downgraded under faults."""
    run_seed(seed, mixed=True)


@pytest.mark.integration
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("seed", sorted(REGRESSIONS))
def test_regression_seed_passes(seed: int) -> None:
    run_seed(seed, swarm=draw(seed, mixed=False, by_lease=False))


@pytest.mark.integration
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("case", CASES, ids=lambda case: str(case.seed))
def test_regression_case_with_custom_faults_passes(case: Case) -> None:
    run_case(case)


@pytest.mark.integration
@pytest.mark.timeout(3600)
def test_cluster_invariants_hold_for_many_seeds(
    record_property: Callable[[str, object], None], capsys: pytest.CaptureFixture[str]
) -> None:
    """Each seed checks safety under faults, then liveness, then linearizability."""
    first = int(os.environ.get("KVNODE_SIM_BASE", "0")) or BASE_SEED
    coverage = Coverage()
    hours_min = HOURS_MIN if COUNT >= 240 else 0.0
    batches = [range(first, first + COUNT)]
    batches += [range(at, at + 100) for at in range(first + COUNT, first + 2 * COUNT, 100)]
    for seeds in batches:  # Run whole batches, so that a commit always runs the same seeds.
        reports = run_many(seeds)
        for report in reports:
            coverage.add(report)
            if coverage.has_enough():
                break
        reports.close()
        if coverage.has_enough() or coverage.simulated_s >= hours_min * 3600:
            break
    record_property("coverage", coverage.as_json())
    with capsys.disabled():
        # pytest-xdist workers do not show stdout.
        print(f"\nsimulation: seeds from {first} on: {coverage.summary()}", file=sys.stderr)
    failures = [f"seed {report.seed}: {report.failure}" for report in coverage.failures]
    assert not failures, "\n\n".join(failures)
    if COUNT >= 240:
        assert coverage.simulated_s >= hours_min * 3600
        assert len([kind for kind in coverage.counts if kind.startswith("fault ")]) >= 24


def _trace_hash(seed: int, hash_seed: str) -> str:
    found = subprocess.run(
        [sys.executable, "-m", "tests.simulation.run", "--seed", str(seed)],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": hash_seed},
        check=True,
        capture_output=True,
        text=True,
        timeout=120,
    )
    return found.stdout.split("trace_hash='")[1].split("'")[0]


@pytest.mark.integration
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("seed", [1, 5, 68])
def test_seed_produces_an_identical_trace(seed: int) -> None:
    """The trace must not depend on the iteration order of string sets, which varies by process."""
    assert _trace_hash(seed, "1") == _trace_hash(seed, "2")
