"""Fixtures for the simulation tests."""

import gc
from collections.abc import Iterator

import pytest

from tests.suites.simulation.soak import GARBAGE


@pytest.fixture(autouse=True, scope="module")
def _less_frequent_gc() -> Iterator[None]:
    before = gc.get_threshold()
    gc.set_threshold(*GARBAGE)
    yield
    gc.set_threshold(*before)
