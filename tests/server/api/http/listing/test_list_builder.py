"""Long lists reflect one point in time, and do not block other work."""

import asyncio
import gc
import json
from collections.abc import Callable

import pytest

from kvnode.common.scheduling.steps import Steps
from kvnode.errors import InvariantBroken, PermissionDenied
from kvnode.server.api.http import HttpSettings
from kvnode.server.api.http.listing.json_stream import ARRAY, Body
from kvnode.server.api.http.listing.key_lists import KeyListQuery
from kvnode.server.api.http.listing.list_builder import ListBuilder, ListResult
from kvnode.server.core.acl.authorizer import Authorizer
from kvnode.server.core.acl.filtered_store import AclFilteredStore
from kvnode.server.core.store.cache.read_cache import DataVersion
from kvnode.server.core.store.commands.kv import KvDeleteTree, KvSet
from kvnode.server.core.store.store import Store
from tests.support.server import Start
from tests.support.store.memory import MemoryEngine

KEYS = 5000


def filled(count: int = KEYS) -> Store:
    store = Store(MemoryEngine())
    store.apply_batch([(i + 1, KvSet(b"p/%05d" % i, b"x" * 20)) for i in range(count)])
    return store


def make(**settings: float) -> ListBuilder:
    return ListBuilder(HttpSettings(node_name="n", **settings))  # type: ignore[arg-type]


async def build(lists: ListBuilder, store: Store, wanted: KeyListQuery) -> ListResult:
    future: asyncio.Future[ListResult] = asyncio.get_running_loop().create_future()

    def done(listed: ListResult | None, error: Exception | None) -> None:
        if error is not None:
            future.set_exception(error)
        else:
            assert listed is not None
            future.set_result(listed)

    lists.build(store, wanted, done)
    return await future


ALL = KeyListQuery(b"p/", entries=True, separator=b"", pretty=False)


async def test_short_list_is_built_immediately() -> None:
    responses: list[ListResult | None] = []
    make().build(filled(3), ALL, lambda listed, _: responses.append(listed))
    assert responses[0] is not None
    assert (responses[0].count, responses[0].index) == (3, 3)


async def test_summary_is_cached_with_the_list() -> None:
    begun = []

    class Summed:
        def data_version(self, store: Store) -> DataVersion:
            return store.data_version

        def begin(self, _view: object, bytes_max: int) -> tuple[Body, Steps[int]]:
            begun.append(body := Body(bytes_max, ARRAY, ""))
            body.summary = "warning"
            return body, self.steps()

        def steps(self) -> Steps[int]:
            yield
            return 7

    lists, store, wanted = make(), filled(1), Summed()
    for _ in range(2):
        listed = await build(lists, store, wanted)  # type: ignore[arg-type]
        assert (listed.index, listed.summary, len(begun)) == (7, "warning", 1)


async def test_long_list_takes_several_iterations() -> None:
    """RC-69. ``tests/server/api/http/test_sliced_reads.py`` limits the rows per iteration."""
    store = filled()
    iterations = 0
    task = asyncio.create_task(build(make(list_budget_s=0.001), store, ALL))
    while not task.done():
        await asyncio.sleep(0)
        iterations += 1
    listed = await task
    assert len(json.loads(listed.body)) == KEYS
    assert iterations > 5


async def test_long_list_reflects_one_point_in_time() -> None:
    store = filled()
    task = asyncio.create_task(build(make(list_budget_s=0.0), store, ALL))
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    store.apply_batch([(KEYS + 1, KvDeleteTree(b"p/")), (KEYS + 2, KvSet(b"p/zzz", b""))])
    listed = await task
    assert (listed.count, listed.index) == (KEYS, KEYS)


async def test_concurrent_long_lists_are_limited() -> None:
    """RC-67."""
    store = filled()
    lists = make(list_budget_s=0.0, long_lists_max=2)
    tasks = [asyncio.create_task(build(lists, store, ALL)) for _ in range(7)]
    await asyncio.sleep(0)
    assert len(lists._active) <= 2
    for listed in await asyncio.gather(*tasks):
        assert listed.count == KEYS
    assert not lists._active
    assert (await build(lists, store, ALL)).count == KEYS


async def test_queued_list_uses_the_newest_acls() -> None:
    """The ACLs at the time of the request may have allowed more."""
    lists = make(list_budget_s=0.0, long_lists_max=1)
    first = asyncio.create_task(build(lists, filled(), ALL))
    await asyncio.sleep(0)
    reported: asyncio.Future[ListResult | None] = asyncio.get_running_loop().create_future()
    names = ALL._replace(entries=False)
    lists.build(filled(), names, lambda listed, _: reported.set_result(listed), lambda: filled(3))
    assert (await first).count == KEYS
    listed = await reported
    assert listed is not None
    assert listed.count == 3


async def test_queued_list_holds_no_view() -> None:
    """An open view would pin old files and buffers until garbage collection."""
    lists, store = make(list_budget_s=0.0, long_lists_max=0), filled()
    gc.collect()
    gc.disable()
    try:
        lists.build(store, ALL, lambda _listed, _error: None)
        assert not [each for each in gc.get_objects() if type(each).__name__ in {"_Job", "View"}]
    finally:
        gc.enable()


@pytest.mark.interpreted
async def test_failed_list_releases_its_slot(monkeypatch: pytest.MonkeyPatch) -> None:
    store = filled()
    lists = make(list_budget_s=0.0, long_lists_max=1)
    real, opened = store.view, []

    class Broken:
        def __init__(self) -> None:
            self.view = real()

        def __call__(self) -> object:
            return self

        def __getattr__(self, name: str) -> object:
            return getattr(self.view, name)

        def walk_own(self, *args: object) -> object:
            yield from range(100)
            raise InvariantBroken("a closed snapshot was read")

        def close(self) -> None:
            opened.append("closed")

    for _ in range(3):
        broken = AclFilteredStore(store, Authorizer((), default_allow=True), "broken")
        monkeypatch.setattr(AclFilteredStore, "view", Broken())
        with pytest.raises(Exception, match="replaced while it was being listed"):
            await build(lists, broken, ALL)
    assert opened == ["closed"] * 3
    assert (await build(lists, store, ALL)).count == KEYS


@pytest.mark.ci_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("pretty", [False, True])
@pytest.mark.parametrize("entries", [False, True])
async def test_the_layout_does_not_depend_on_the_length(pretty: bool, entries: bool) -> None:
    wanted = KeyListQuery(b"p/", entries=entries, separator=b"", pretty=pretty)
    listed = await build(make(list_budget_s=0.0), filled(), wanted)
    items = json.loads(listed.body)
    assert len(items) == KEYS
    indent = 4 if pretty else None
    separators = (",", ": ") if pretty else (",", ":")
    again = json.dumps(items, indent=indent, separators=separators)
    assert listed.body.decode() == again + ("\n" if pretty else "")


async def test_list_above_the_size_limit_is_rejected_with_400(start: Start) -> None:
    """RC-67: listing everything must not exhaust the node's memory."""
    node = await start(list_bytes_max=1000)
    for i in range(30):
        await node.request("PUT", f"/v1/kv/p/{i}", b"x" * 20)
    response = await node.request("GET", "/v1/kv/p/?recurse")
    assert response.status == 400
    assert response.text == (
        "The list is larger than 1000 bytes; ask for a longer prefix, or for pages with ?limit. "
        "The setting is list_bytes_max."
    )
    assert (await node.request("GET", "/v1/kv/p/?keys")).status == 200


async def test_short_lists_share_one_time_budget() -> None:
    """RC-69. With a budget of 0, one list starts per iteration, in order, and reads the state at its
    start.
    """
    store, lists = filled(3), make(list_budget_s=0.0)
    counts: list[tuple[int, int]] = []
    for number in range(3):
        wanted = ALL._replace(prefix=b"p/%05d" % number)
        lists.build(store, wanted, lambda listed, _, n=number: counts.append((n, listed.count)))
    assert counts == [(0, 1)]
    store.apply_batch([(4, KvSet(b"p/00002/new", b""))])
    await asyncio.sleep(0)
    assert len(counts) == 2
    await asyncio.sleep(0)
    assert counts == [(0, 1), (1, 1), (2, 2)]


async def test_delayed_list_is_authorized_when_it_starts() -> None:
    def gone() -> Store:
        raise PermissionDenied

    store, lists = filled(3), make(list_budget_s=0.0)
    errors: list[Exception | None] = []
    for prefix, find in ((b"a", None), (b"b", gone), (b"c", None)):
        lists.build(store, ALL._replace(prefix=prefix), lambda _, error: errors.append(error), find)
    for _ in range(3):
        await asyncio.sleep(0)
    assert [type(error) for error in errors] == [type(None), PermissionDenied, type(None)]


async def test_free_slot_passes_to_the_next_list_that_needs_it() -> None:
    """One queued list is denied and one has become short. The next one still precedes later requests."""
    store, lists = filled(100), make(list_budget_s=0.0, long_lists_max=1)
    ended: list[tuple[int, int | None]] = []

    def send(number: int, find: Callable[[], Store] | None = None) -> None:
        def done(listed: ListResult | None, _error: Exception | None) -> None:
            ended.append((number, listed and listed.count))
            if number == 0:
                send(4)

        lists.build(store, ALL._replace(prefix=b"p/000"[: number + 1]), done, find)

    def gone() -> Store:
        if ended:
            raise PermissionDenied
        return store

    for number, find in enumerate((None, gone, lambda: filled(2) if ended else store, None)):
        send(number, find)
    for _ in range(100):
        await asyncio.sleep(0)
    assert ended == [(0, 100), (1, None), (2, 2), (3, 100), (4, 100)]
