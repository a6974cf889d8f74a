"""The memory limit of the read cache, and the work that a cached list saves."""

from contextlib import closing

import pytest

from kvnode.common.scheduling.steps import finish
from kvnode.server.core.store.cache import read_cache
from kvnode.server.core.store.cache.read_cache import PART_BYTES_MAX, DataVersion, ReadCache
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.commands.kv import KvDelete, KvSet
from kvnode.server.core.store.encoding.catalog import Node, Service
from kvnode.server.core.store.lists.reading import list_version, read_list
from kvnode.server.core.store.lists.sources import Instances, PrefixKeys
from kvnode.server.core.store.store import Store
from tests.support.store.applying import apply
from tests.support.store.memory import MemoryEngine


class Folder:
    """A cached list of 100 keys, which counts the rows that it encodes."""

    def __init__(self) -> None:
        self.store = Store(MemoryEngine())
        self.encoded = 0
        self.source = PrefixKeys(b"a/", self.encode)
        apply(self.store, *[KvSet(b"a/%03d" % number, b"") for number in range(100)])

    def encode(self, raw: bytes, _record: bytes) -> bytes:
        self.encoded += 1
        return raw[1:]

    def read(self, viewer: object = "") -> tuple[int, int]:
        """Return the number of items, and the number of them that were encoded."""
        items: list[bytes] = []
        self.encoded = 0
        with closing(self.store.view()) as view:
            finish(read_list(view, viewer, self.source, items.append))
        return len(items), self.encoded


def test_read_encodes_only_the_changed_rows() -> None:
    folder = Folder()
    assert folder.read() == (100, 100)
    version = list_version(folder.store, "", folder.source)
    apply(folder.store, KvSet(b"b", b""))
    assert list_version(folder.store, "", folder.source) == version
    apply(folder.store, KvSet(b"a/007", b"new"), KvSet(b"a/new", b""), KvDelete(b"a/001"))
    assert list_version(folder.store, "", folder.source) != version
    assert [folder.read(), folder.read()] == [(100, 2), (100, 0)]


def test_list_that_nobody_reads_is_evicted_by_its_changes() -> None:
    folder = Folder()
    folder.read()
    apply(folder.store, *[KvSet(b"a/%03d" % number, b"new") for number in range(100)])
    assert folder.store.cache.bytes == 0


@pytest.mark.interpreted
def test_all_viewers_share_one_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(read_cache, "BYTES_MAX", 100_000)
    folder = Folder()
    for viewer in range(20):
        folder.read(viewer)
        assert 0 < folder.store.cache.bytes <= 100_000
    assert [folder.read(19), folder.read(0)] == [(100, 0), (100, 100)]


def test_long_questions_count_toward_the_size_limit() -> None:
    cache, version = ReadCache(), DataVersion(1)
    questions = [f"{number}" * (PART_BYTES_MAX // 3) for number in range(4)]
    for question in questions:
        cache.keep(version, question, b"[]", 2)
    assert [cache.find(version, question) for question in questions] == [None, None, b"[]", b"[]"]


def test_large_response_does_not_keep_later_ones_out() -> None:
    cache, version = ReadCache(), DataVersion(1)
    cache.keep(version, "large", "large", PART_BYTES_MAX - 300)
    cache.keep(version, "small", "small", 300)
    cache.keep(version, "oversized", "oversized", PART_BYTES_MAX)
    found = [cache.find(version, key) for key in ("large", "small", "oversized")]
    assert found == [None, "small", None]


@pytest.mark.parametrize("services", [1, 300])
def test_changed_node_invalidates_the_lists_of_all_its_services(services: int) -> None:
    store = Store(MemoryEngine())
    apply(store, Register("n", Node("", "n", "10.0.0.1")))
    apply(
        store,
        *[Register("n", service=Service("n", f"s{n:03}", f"s{n:03}")) for n in range(services)],
    )
    source = Instances(
        f"s{services - 1:03}", False, lambda instance, _: (instance.node.address, 8), None
    )

    def addresses() -> list[str]:
        found: list[str] = []
        with closing(store.view()) as view:
            finish(read_list(view, "", source, found.append))
        return found

    assert addresses() == ["10.0.0.1"]
    apply(store, Register("n", Node("", "n", "10.0.0.2")))
    assert addresses() == ["10.0.0.2"]


def test_list_that_outgrows_the_cache_is_read_completely() -> None:
    folder = Folder()
    item = bytes(PART_BYTES_MAX // 110)
    folder.source = PrefixKeys(b"a/", lambda _raw, _record: item)
    assert folder.read()[0] == 100
    apply(folder.store, *[KvSet(b"a/new%d" % number, b"") for number in range(20)])
    assert [folder.read()[0], folder.read()[0]] == [120, 120]
    assert folder.store.cache.bytes < PART_BYTES_MAX
