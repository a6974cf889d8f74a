"""Runs seeds of the simulation of operator mistakes."""

from __future__ import annotations

import pytest

from tests.simulation.forks import MISTAKES, ForkSimulation
from tests.support.seeds import BASE_SEED
from tests.support.tiers import soak

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("number", [*range(len(MISTAKES)), *soak(*range(len(MISTAKES), 200))])
def test_one_history_serves_after_an_operator_mistake(number: int) -> None:
    ForkSimulation(1000 * BASE_SEED + number).simulate()
