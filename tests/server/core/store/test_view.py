"""Point-in-time views, which are read one row per step."""

from hypothesis import given
from hypothesis import strategies as st

from kvnode.common.scheduling.steps import finish
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.kv import KvDelete, KvDeleteTree, KvSet, ReapTombstones
from kvnode.server.core.store.encoding.records import decode_key
from kvnode.server.core.store.store import Store
from kvnode.server.core.store.view import View
from tests.support.store.memory import MemoryEngine
from tests.support.store.reads import list_pairs, prefix_index

names = st.text(alphabet="ab/", max_size=4).map(str.encode)
commands = st.one_of(
    st.builds(KvSet, names.filter(bool), st.just(b"v"), st.just(0), st.none()),
    st.builds(KvDelete, names.filter(bool), st.none()),
    st.builds(KvDeleteTree, names),
    st.builds(ReapTombstones, st.integers(0, 30)),
)


def read(view: View, prefix: bytes) -> tuple[list[object], int]:
    found: list[object] = []
    steps = view.walk(prefix, lambda raw, record: found.append(decode_key(raw, record)))
    index = finish(steps)
    return found, index


@given(st.lists(commands, max_size=25), names)
def test_a_view_reads_what_the_store_reads(log: list[Command], prefix: bytes) -> None:
    store = Store(MemoryEngine())
    store.apply_batch([(index, command) for index, command in enumerate(log, start=1)])
    view = store.view()
    found, index = read(view, prefix)
    assert found == list_pairs(store, prefix)
    assert index == prefix_index(store, prefix)
    assert view.meta == store.meta
    view.close()


def test_view_is_unaffected_by_later_writes() -> None:
    store = Store(MemoryEngine())
    store.apply_batch([(1, KvSet(b"a", b"1")), (2, KvSet(b"b", b"1"))])
    view = store.view()
    seen: list[bytes] = []
    steps = view.walk(b"", lambda raw, _: seen.append(raw[1:]))
    next(steps)
    store.apply_batch([(3, KvDelete(b"b")), (4, KvSet(b"c", b"1"))])
    index = finish(steps)
    assert (seen, index) == ([b"a", b"b"], 2)
    view.close()
    view.close()
