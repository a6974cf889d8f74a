"""The length of a run of ``soak.py``, with stand-ins for the seeds and the clock."""

import itertools
from collections.abc import Iterable, Iterator
from unittest import mock

import pytest

from tests.suites.simulation import soak


@pytest.mark.parametrize(
    ("length", "code"), [("--count=5", 1), ("--count=4", 0), ("--minutes=60", 0)]
)
def test_count_reaches_every_seed_however_long_that_takes(length: str, code: int) -> None:
    def run_many(seeds: Iterable[int], _workers: int | None, *, clocks) -> Iterator[soak.Report]:
        for seed in seeds:
            yield soak.Report(seed, "bug" if seed == 5 else "", {}, 0.0)

    hourly = mock.Mock(monotonic=itertools.count(step=3600).__next__)
    with mock.patch.multiple(soak, run_many=run_many, time=hourly):
        assert soak.main(["--seed=1", length]) == code
