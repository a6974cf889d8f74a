"""The cache of recent keys gives way when memory is short, and only then."""

import resource
from types import SimpleNamespace

import pytest

from kvnode.server.agent.tasks import memory_pressure
from kvnode.server.agent.tasks.background import background
from kvnode.server.agent.tasks.memory_pressure import HEADROOM_BYTES, fit_cache
from kvnode.server.replication.disk.rocks.memory import limit_bytes
from kvnode.server.replication.disk.rocks.row_cache import RowCache
from tests.support.waiting import until

MIB = 1 << 20
KEYS = [b"k%d" % number for number in range(30_000)]


def fill(cache: RowCache) -> RowCache:
    for key in KEYS:
        cache.add(key, bytes(100))
    return cache


async def test_cache_shrinks_by_the_shortfall_and_grows_back_to_its_setting() -> None:
    cache = fill(RowCache(4 * MIB))
    full = cache.size
    await fit_cache(cache, HEADROOM_BYTES + MIB)
    assert cache.size == full
    await fit_cache(cache, HEADROOM_BYTES - 2 * MIB)
    assert MIB < cache.size <= full - 2 * MIB
    assert fill(cache).size <= full - 2 * MIB
    await fit_cache(cache, 0)
    assert fill(cache).size == 0
    await fit_cache(cache, 100 * HEADROOM_BYTES)
    assert 3 * MIB < fill(cache).size <= 4 * MIB


async def test_disabled_cache_stays_disabled() -> None:
    cache = RowCache(0)
    await fit_cache(cache, 100 * HEADROOM_BYTES)
    assert fill(cache).size == 0


def test_shrinking_cache_serves_no_overwritten_row() -> None:
    cache = fill(RowCache(16 * MIB))
    next(cache.resizing(0))
    cache.update([(key, b"new") for key in KEYS[:1000]])
    assert {cache.get(key) for key in KEYS[:1000]} <= {b"new", None}


def test_ulimit_counts_as_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resource, "getrlimit", {resource.RLIMIT_RSS: (MIB, MIB)}.get)
    assert limit_bytes() == MIB


async def test_task_counts_the_memory_of_its_process(monkeypatch: pytest.MonkeyPatch) -> None:
    cache = fill(RowCache(MIB))
    monkeypatch.setattr(memory_pressure, "limit_bytes", lambda: HEADROOM_BYTES + 2 * MIB)
    monkeypatch.setattr(memory_pressure, "engine_of", lambda _: SimpleNamespace(row_cache=cache))
    async with background(memory_pressure.relieve_memory_pressure(None), "memory pressure"):
        await until(lambda: cache.size == 0)


async def test_forgotten_rows_are_freed_without_new_ones() -> None:
    cache = fill(RowCache(MIB))
    cache.forget()
    await fit_cache(cache, 100 * HEADROOM_BYTES)
    assert not cache._stale_parts
