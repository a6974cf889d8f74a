"""The latency load is a reproducible Poisson process of the mix, and its responses are verified."""

import asyncio
from itertools import pairwise
from statistics import fmean, stdev

import pytest

from benchmarks.latency import paces, schedule
from benchmarks.loader import verify_contains
from benchmarks.processes import HarnessError
from benchmarks.tasks import run_tasks


def test_arrivals_have_the_rate_exponential_gaps_and_the_share_of_writes():
    arrivals = schedule(300, 10, nodes=3, serial=1)
    gaps = [later.due_s - earlier.due_s for earlier, later in pairwise(arrivals)]
    assert fmean(gaps) == pytest.approx(1 / 300, rel=0.1)
    assert stdev(gaps) == pytest.approx(1 / 300, rel=0.1)
    assert fmean(bool(each.request.body) for each in arrivals) == pytest.approx(0.15, abs=0.02)
    assert {each.node for each in arrivals} == {0, 1, 2}


def test_arrivals_depend_only_on_the_round():
    first, again, second = (schedule(50, 1, nodes=3, serial=serial) for serial in (1, 1, 2))
    assert first == again != second


def test_background_operations_run_at_the_highest_rate():
    assert [pace.title for pace in paces([50, 300])] == [
        "50 requests/s",
        "300 requests/s",
        "300/s with backups",
        "300/s with puts of 400 kB",
    ]


def test_wrong_response_in_any_task_invalidates_the_run():
    async def verify(body: bytes) -> None:
        verify_contains('"TTL"\ntrue', body)

    async def load(*bodies: bytes) -> None:
        async with asyncio.TaskGroup() as group:
            for body in bodies:
                group.create_task(verify(body))

    run_tasks(load(b"true"), asyncio.SelectorEventLoop)
    with pytest.raises(HarnessError, match="unexpected response: b'false'"):
        run_tasks(load(b"true", b"false"), asyncio.SelectorEventLoop)
