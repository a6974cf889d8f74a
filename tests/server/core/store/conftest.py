"""Fixtures that run each test against both engines."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from kvnode.server.config import Config
from kvnode.server.core.store.engine import Engine
from kvnode.server.core.store.store import Store
from kvnode.server.replication.disk.rocks import RocksEngine
from tests.support.store.memory import MemoryEngine

SMALL = Config(write_buffer_bytes=256 * 1024, block_cache_bytes=1024 * 1024)


@pytest.fixture(params=["memory", pytest.param("rocks", marks=pytest.mark.integration)])
def new_engine(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Callable[[], Engine]]:
    """A factory for empty engines of one kind, which are closed after the test."""
    created: list[Engine] = []

    def make() -> Engine:
        engine: Engine
        if request.param == "memory":
            engine = MemoryEngine()
        else:
            engine = RocksEngine(tmp_path / f"engine-{len(created)}", SMALL, create=True)
        created.append(engine)
        return engine

    yield make
    for engine in created:
        engine.close()


@pytest.fixture
def engine(new_engine: Callable[[], Engine]) -> Engine:
    """One empty engine."""
    return new_engine()


@pytest.fixture
def store(engine: Engine) -> Store:
    """An empty store over each kind of engine."""
    return Store(engine)
