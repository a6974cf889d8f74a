"""Mutation tests: the simulators detect every planted bug within its seed limit."""

import pytest

from tests.suites.simulation.mutants import MUTANTS, Mutant, find

pytestmark = [pytest.mark.interpreted, pytest.mark.timeout(1800)]


@pytest.mark.integration
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda m: m.name)
def test_planted_bug_is_detected(mutant: Mutant) -> None:
    """Planted bugs show that the checkers can fail (Paxos Made Live, section 5)."""
    assert find(mutant) is not None
