"""Mutation tests: the simulators detect every planted bug with its recorded seed."""

import json
import shlex

import pytest

from tests.suites.simulation.mutants import FOUND_BY, MUTANTS, Mutant, failure_of, recorded_seed

pytestmark = pytest.mark.interpreted


@pytest.mark.gate
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda m: m.name)
def test_planted_bug_is_detected(mutant: Mutant) -> None:
    """Planted bugs show that the checkers can fail (Paxos Made Live, section 5)."""
    seed = recorded_seed(mutant)
    search = f"python -m tests.suites.simulation.mutants {shlex.quote(mutant.name)}"
    assert seed is not None, f"no seed is recorded for this bug; to find one, run: {search}"
    assert failure_of(mutant, seed), f"seed {seed} misses the bug; to find another, run: {search}"


def test_every_bug_has_a_seed_and_can_be_planted() -> None:
    """A change that renames or rewrites a bug's target then fails in CI, not only in the gate."""
    assert json.loads(FOUND_BY.read_text()).keys() == {mutant.name for mutant in MUTANTS}
    for mutant in MUTANTS:
        with mutant.patch():
            pass
