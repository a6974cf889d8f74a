"""Runs seeds of the simulation of random join addresses."""

from __future__ import annotations

import pytest

from tests.suites.simulation.join_graphs import JoinGraphSimulation
from tests.support.seeds import BASE_SEED
from tests.support.tiers import soak

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("number", [*range(12), *soak(*range(12, 500))])
def test_one_cluster_forms_and_wiped_servers_create_no_other(number: int) -> None:
    JoinGraphSimulation(1000 * BASE_SEED + number).simulate()
