"""Mutation tests: the simulators detect every planted bug within its seed limit."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.simulation.mutants import MUTANTS, Mutant, find


@pytest.mark.integration
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_planted_bug_is_detected(
    mutant: Mutant, record_property: Callable[[str, object], None]
) -> None:
    """Planted bugs show that the checkers can fail (Paxos Made Live, section 5)."""
    found = find(mutant)
    if mutant.equivalent:
        assert found is None, f"no longer harmless: {found}"
        return
    assert found is not None
    record_property("mutant", (mutant.name, found.seed))
