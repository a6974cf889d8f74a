"""An entry that rewrites many large keys is stored as patches, which no reader and no crash reveals."""

import random
import shutil
from collections.abc import Callable, Iterator
from contextlib import closing
from itertools import chain, count, islice
from pathlib import Path

import pytest
from rocksdict import Options, Rdict

from kvnode.common.scheduling.steps import finish
from kvnode.errors import CorruptLog
from kvnode.server.config import Config
from kvnode.server.core.store import store as store_module
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.history import TrimHistory
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.commands.sessions import KvPut, PutMode, SessionCreate, SessionDestroy
from kvnode.server.core.store.store import Store
from kvnode.server.replication.disk.rocks import headroom
from kvnode.server.replication.disk.rocks.engine import RocksEngine
from tests.support.released_volumes import names, unpack
from tests.support.store.applying import apply, rows
from tests.support.store.memory import MemoryEngine

pytestmark = pytest.mark.slow

SESSION = "0" * 36
END = SessionDestroy(SESSION)
CONFIG = Config(write_buffer_bytes=256 * 1024)


def locks(triples: int) -> list[Command]:
    rng = random.Random(0)
    return [
        TrimHistory(0, bytes_max=100_000),
        SessionCreate(SESSION, "", "n", 1, 0, "", 0, (), ()),
        *[
            KvPut(
                b"%d" % number,
                rng.randbytes(size),
                7,
                None,
                SESSION,
                PutMode.LOCK,
                ttl_ns=number % 2,
            )
            for number, size in enumerate([0, 100, 60_000] * triples)
        ],
    ]


def rows_after(*commands: Command) -> object:
    store = Store(MemoryEngine())
    apply(store, *commands)
    return rows(store)


def leave_free(monkeypatch: pytest.MonkeyPatch, free: int) -> None:
    usage = shutil.disk_usage(".")._replace(free=free)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    with closing(Store(RocksEngine(tmp_path / "state", CONFIG, create=True))) as opened:
        for command in locks(30):
            apply(opened, command)
        yield opened


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("spill_bytes", [100_000, 1 << 30], ids=["spilled", "in memory"])
def test_crash_at_any_job_leaves_the_old_or_the_new_rows(
    store: Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, spill_bytes: int
) -> None:
    before, after = rows_after(*locks(30)), rows_after(*locks(30), END)
    overwrite, index = KvSet(b"89", b"short"), store.applied_index + 1
    overwritten = rows_after(*locks(30), END, overwrite)
    monkeypatch.setattr(store_module, "SPILL_BYTES", spill_bytes)
    store.close()
    seen = set()
    for jobs in count():
        path = shutil.copytree(tmp_path / "state", tmp_path / "running")
        with closing(Store(RocksEngine(path, CONFIG, create=False))) as running:
            # The empty job is the moment right after the commit.
            steps = chain(running.applying([(index, END)]), [lambda: None], running.settling())
            for job in islice(filter(None, steps), jobs):
                job()
            running.engine.close()  # the steps do not clean up, as if the process had been killed
            left = shutil.copytree(path, tmp_path / "left")
        del steps
        with closing(Store(RocksEngine(left, CONFIG, create=False))) as restarted:
            is_applied = restarted.applied_index == index
            seen.add((is_applied, restarted.engine.has_patches))
            assert rows(restarted) == (after if is_applied else before)
            if not is_applied:
                apply(restarted, END)
            apply(restarted, overwrite)
            assert rows(restarted) == overwritten
        shutil.rmtree(path)
        shutil.rmtree(left)
        if (True, False) in seen:
            break
    assert seen == {(False, False), (True, True), (True, False)}


def test_readers_see_patched_rows(store: Store) -> None:
    engine = store.engine
    old_rows = list(engine.scan(b"", None))
    with closing(engine.snapshot()) as old:
        apply(store, END)
        assert engine.has_patches
        new_rows = list(engine.scan(b"", None))
        with closing(engine.snapshot()) as new:
            for is_merged in (False, True):
                assert engine.has_patches != is_merged
                for source, expected in ((old, old_rows), (new, new_rows), (engine, new_rows)):
                    assert list(source.scan(b"", None, reverse=True)) == expected[::-1]
                    assert [(key, source.get(key)) for key, _ in expected] == expected
                finish(store.settling())


def test_small_entry_is_not_patched(tmp_path: Path) -> None:
    with closing(Store(RocksEngine(tmp_path / "state", CONFIG, create=True))) as store:
        apply(store, *locks(4), END)
        assert not store.engine.has_patches


def test_merge_waits_for_space(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    apply(store, END)
    with monkeypatch.context() as full:
        leave_free(full, 1000)
        writes = store.engine.writes
        for _ in range(4):
            store.engine.settle()
        assert store.engine.writes == writes
    finish(store.settling())
    assert rows(store) == rows_after(*locks(30), END)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("name", names("patched"))
def test_patches_of_a_release_are_read_and_merged(name: str, tmp_path: Path) -> None:
    """The release stopped right after it had ended a session that held 90 keys with this value."""
    value = random.Random(0).randbytes(20_000)
    unpack(name, tmp_path)
    with closing(Store(RocksEngine(tmp_path / "state", CONFIG, create=False))) as store:
        for is_merged in (False, True):
            assert store.engine.has_patches != is_merged
            pairs = [store.get(b"%d" % number) for number in range(90)]
            assert all(pair.value == value and not pair.session for pair in pairs)
            finish(store.settling())


@pytest.mark.parametrize(("free", "is_settled"), [(1 << 30, True), (1 << 21, False)])
def test_batches_wait_for_a_sweep_only_if_space_is_short(
    store: Store, monkeypatch: pytest.MonkeyPatch, free: int, is_settled: bool
) -> None:
    leave_free(monkeypatch, free)
    apply(store, KvSet(b"large", bytes(CONFIG.write_buffer_bytes)))
    assert store.engine.is_settled == is_settled
    apply(store, KvSet(b"small", b""))
    assert store.engine.is_settled, "a sweep that frees too little does not block deletes"


def test_merge_in_several_batches_rewrites_every_row(tmp_path: Path) -> None:
    config = Config(write_buffer_bytes=2 * CONFIG.write_buffer_bytes)
    with closing(Store(RocksEngine(tmp_path / "state", config, create=True))) as store:
        for command in (*locks(30), END):
            apply(store, command)
        assert store.engine.has_patches
        finish(store.settling())
        assert not store.engine.has_patches
        assert rows(store) == rows_after(*locks(30), END)


def test_patch_without_its_row_is_corruption(store: Store) -> None:
    apply(store, END)
    store.close()
    database = Rdict(str(store.engine.path), Options(raw_mode=True))
    del database[b"k89"]
    database.close()
    reported: list[CorruptLog] = []
    engine = RocksEngine(store.engine.path, CONFIG, create=False, on_corrupt=reported.append)
    with closing(engine), pytest.raises(CorruptLog, match="does not match its patch") as raised:
        engine.get(b"k89")
    assert reported == [raised.value]


@pytest.mark.parametrize("reverse", [False, True])
def test_scan_reports_a_patch_without_its_row_only_within_its_range(
    store: Store, reverse: bool
) -> None:
    apply(store, END)
    intact = {
        bounds: list(store.engine.scan(*bounds, reverse=reverse))
        for bounds in ((b"", b"k89"), (b"k89\0", None))
    }
    store.close()
    database = Rdict(str(store.engine.path), Options(raw_mode=True))
    del database[b"k89"]
    database.close()
    with closing(RocksEngine(store.engine.path, CONFIG, create=False)) as engine:
        for bounds, expected in intact.items():
            assert list(engine.scan(*bounds, reverse=reverse)) == expected
        for bounds in ((b"", None), (b"k89", None), (b"", b"k89\0"), (b"k89", b"k89\0")):
            with pytest.raises(CorruptLog, match="does not match its patch"):
                list(engine.scan(*bounds, reverse=reverse))


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "use",
    [
        lambda store: store.engine.get(b"k89"),
        lambda store: list(store.engine.scan(b"", None)),
        lambda store: store.engine.snapshot().get(b"k89"),
        lambda store: list(store.engine.snapshot().scan(b"", None)),
        lambda store: finish(store.settling()),
    ],
    ids=["get", "scan", "snapshot get", "snapshot scan", "merge"],
)
def test_row_that_is_too_short_for_its_patch_is_reported_once(
    store: Store, use: Callable[[Store], object]
) -> None:
    apply(store, END)
    store.close()
    database = Rdict(str(store.engine.path), Options(raw_mode=True))
    database[b"k89"] = b"short"
    database.close()
    reported: list[CorruptLog] = []
    engine = RocksEngine(store.engine.path, CONFIG, create=False, on_corrupt=reported.append)
    with closing(Store(engine)) as reopened:
        assert engine.snapshot().get(b"k86")
        assert reported == [], "an intact patch is not reported"
        with pytest.raises(CorruptLog, match="does not match its patch") as raised:
            use(reopened)
    assert reported == [raised.value]


@pytest.mark.ci_cases(1)
@pytest.mark.interpreted
@pytest.mark.parametrize(("retained_buffers", "must_wait"), [(0, True), (20, False)])
def test_merge_leaves_the_space_to_compact_level_0(
    store: Store, monkeypatch: pytest.MonkeyPatch, retained_buffers: int, must_wait: bool
) -> None:
    """Space that a long read retains will be free again, so it is no reason to wait."""
    engine, buffer = store.engine, CONFIG.write_buffer_bytes
    engine._db.set_options({"disable_auto_compactions": "true"})
    for number in range(6):
        engine.write([(b"filler", random.Random(number).randbytes(buffer))])
        engine._db.flush()
    apply(store, END)
    with monkeypatch.context() as short:
        leave_free(short, 9 * buffer)
        short.setattr(headroom, "retained_bytes", lambda _: retained_buffers * buffer)
        writes = engine.writes
        engine.settle()
        assert (engine.writes == writes, engine.waits_for_space) == (must_wait, must_wait)
    finish(store.settling())
    assert not engine.waits_for_space
