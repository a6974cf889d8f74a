"""The load generator classifies every outcome correctly and detects lost writes."""

import asyncio
import re
from dataclasses import replace

import pytest
from aiohttp import web
from yarl import URL

from kvnode.cli.bench.histogram import LatencyHistogram
from kvnode.cli.bench.load import BenchmarkRun
from kvnode.cli.bench.observer import observe
from kvnode.cli.bench.plan import Operation, RequestOutcome
from kvnode.cli.bench.results import Results
from kvnode.cli.bench.summary import RunSummary
from kvnode.errors import BadRequest, PeerUnreachable
from tests.support.fake_store import bench_clock, fake_store, plan

__all__ = ["bench_clock"]


async def test_all_operations_succeed_and_are_cleaned_up() -> None:
    async with fake_store() as (store, url):
        store.data["other"] = b"not ours"
        load = BenchmarkRun(plan(url, "put get stale delete list"))
        await load.fill()
        assert len(store.data) == 13
        await load.run()
        assert all(tally.answered for tally in load.results.tallies.values())
        assert await load.verify() == []
        await load.clean()
        assert store.data == {"other": b"not ours"}
        document = load.results.document()
        assert document["requests"] == load.results.answered
        assert document["nodes"].keys() == {"shop"}
        assert document["operations"]["get"]["latency_ms"]["p50"] > 0
        assert not document["failures"]


async def test_lost_acknowledged_write_is_detected() -> None:
    async with fake_store() as (store, url):
        load = BenchmarkRun(plan(url, "put"))
        await load.fill()
        await load.run()
        keys = sorted(store.data)
        older = f"{load.keys.run_id}-1-"
        del store.data[keys[0]]
        store.data[keys[1]] = older.encode().ljust(100, b"v")
        store.data[keys[2]] = b"of somebody else"
        lost = await load.verify()
        assert [item.key for item in lost] == keys[:3]
        assert [item.found for item in lost] == [
            "nothing", "write 1", "a value that this run did not write",
        ]  # fmt: skip


async def test_only_another_leader_is_a_change() -> None:
    leaders = ["a:1", "", "a:1", "", "b:1", "b:1"]
    finished = asyncio.Event()

    def old_consul(request: web.Request, _: dict[str, bytes]) -> web.Response | None:
        if request.path == "/v1/agent/self":
            return web.json_response({"Config": {"Revision": "f00", "Version": "1.8.7"}})
        if request.path == "/v1/status/leader" and leaders:
            return web.json_response(leaders.pop(0))
        if not leaders:
            finished.set()
        return None

    async with fake_store() as (store, url):
        store.override, load = old_consul, BenchmarkRun(plan(url, "put"))
        observer = asyncio.create_task(observe(load.plan, load.results))
        await finished.wait()
        observer.cancel()
        assert (load.results.server, len(load.results.leader_changes)) == ("Consul 1.8.7", 1)
        assert not load.results.reasons


@pytest.mark.parametrize("first_node", ["silent", "stale", "late"])
async def test_new_leader_is_recorded_once_and_without_waiting_for_the_first_address(first_node):
    def name_leader(store, leader):
        store.override = lambda request, _: web.json_response(leader)

    async with fake_store() as (first, first_url), fake_store() as (second, second_url):
        settings = replace(plan(first_url, "get", timeout_s=10), addresses=[first_url, second_url])
        results = Results(settings, asyncio.get_running_loop().time)
        results.begin(asyncio.get_running_loop().time())
        for store in (first, second):
            name_leader(store, "old")
        observer = asyncio.create_task(observe(settings, results))
        await asyncio.sleep(2)
        first.pause = pause = asyncio.Event()
        if first_node != "silent":
            pause.set()
        name_leader(second, "new")
        await asyncio.sleep(2)
        if first_node == "late":
            name_leader(first, "new")
        await asyncio.sleep(2)
        observer.cancel()
        pause.set()
    assert results.leader_changes == [pytest.approx(2, abs=0.5)]


@pytest.mark.parametrize(
    ("steps", "changes"),
    [
        ("BBA BBA BBB", 0),
        ("AA- BB- BBA BBB", 1),
        ("AAA BBA CCA CCB CCC", 2),
        ("AAA BBA AAA", 2),
        ("ABB -CC", 1),
    ],
)
async def test_lagging_node_adds_no_leader_change(steps, changes):
    """In each step, a letter is the leader that one node names."""
    async with fake_store() as one, fake_store() as two, fake_store() as three:
        stores, urls = zip(one, two, three, strict=True)
        load = BenchmarkRun(replace(plan(urls[0], "get"), addresses=list(urls)))
        observer = asyncio.create_task(observe(load.plan, load.results))
        for step in steps.split():
            for store, leader in zip(stores, step, strict=True):
                store.override = lambda *_, leader=leader: web.json_response(leader.strip("-"))
            await asyncio.sleep(1)
        observer.cancel()
    assert len(load.results.leader_changes) == changes


async def test_nodes_count_only_measured_responses() -> None:
    async with fake_store() as (_, url):
        load = BenchmarkRun(plan(url, "put"))
        await load.fill()
        await load.run()
        await load.clean()
        assert load.results.nodes == {"shop": load.results.answered}


async def test_resurrected_key_is_detected() -> None:
    async with fake_store() as (store, url):
        load = BenchmarkRun(plan(url, "delete"))
        await load.fill()
        before = dict(store.data)
        await load.run()
        gone = next(key for key in before if key not in store.data)
        store.data[gone] = before[gone]
        assert [item.key for item in await load.verify()] == [gone]


async def test_unknown_and_rejected_outcomes_are_distinguished() -> None:
    """A rejected write must not be stored, but one with an unknown outcome may be."""
    async with fake_store() as (store, url):
        load = BenchmarkRun(plan(url, "put", connections=1, keys=1))
        await load.fill()
        filled = dict(store.data)
        store.override = lambda request, data: web.Response(
            status=500, text="No cluster leader", headers={"Retry-After": "1"}
        )
        await load.run()
        tally = load.results.tallies[Operation.PUT]
        assert (tally.answered, tally.unanswered.keys()) == (0, {RequestOutcome.REFUSED})
        assert store.requests < 30  # Retry-After slows the retries down
        store.override = lambda request, data: None
        assert await load.verify() == []

        store.override = lambda request, data: web.Response(status=500, text="leadership lost")
        again = BenchmarkRun(plan(url, "put", connections=1, keys=1))
        again.keys, first = load.keys, load.keys.puts + 1
        await again.run()
        assert again.results.tallies[Operation.PUT].unanswered[RequestOutcome.UNKNOWN] > 0
        store.override = lambda request, data: None
        assert await again.verify() == []
        store.data = {
            key: f"{load.keys.run_id}-{first}-".encode().ljust(100, b"v") for key in filled
        }
        assert await again.verify() == []


@pytest.mark.parametrize(("sent", "kept"), [(150, 150), (5000, 200)])
async def test_failure_is_reported_whole_unless_it_is_very_long(sent: int, kept: int) -> None:
    async with fake_store() as (store, url):
        load = BenchmarkRun(plan(url, "put", connections=1, keys=1))
        await load.fill()
        store.override = lambda request, data: web.Response(status=500, text="x" * sent)
        await load.run()
        assert list(load.results.reasons) == ["500 " + "x" * kept]


async def test_stall_at_a_fixed_rate_counts_for_all_delayed_requests() -> None:
    """There is no coordinated omission: a blocked connection must not hide the requests behind it."""
    async with fake_store() as (store, url):
        load = BenchmarkRun(plan(url, "get", connections=1, rate=25.0, duration_s=4.0))
        await load.fill()
        store.pause = asyncio.Event()
        asyncio.get_running_loop().call_later(2.0, store.pause.set)
        await load.run()
        times = load.results.tallies[Operation.GET].times
        # Half of the requests were due during the pause, and most of those over 0.5 s before its end.
        assert times.percentile(0.8) > 0.5
        assert 100 <= times.count <= 101
        document = load.results.document()
        assert [second["answered"] > 0 for second in document["series"]] == [0, 0, 1, 1]
        assert document["series"][0]["p99_ms"] is None
        assert document["series"][2]["max_ms"] >= 2000
        assert sum(second["answered"] for second in document["series"]) == times.count
        assert RunSummary.of("run", document).warnings == []


async def test_missed_rate_is_reported() -> None:
    async with fake_store() as (_, url):
        load = BenchmarkRun(plan(url, "get", connections=1, rate=1000.0))
        await load.fill()
        await load.run()
    assert load.results.answered + load.results.unsent == pytest.approx(300, abs=1)
    (warning,) = RunSummary.of("run", load.results.document()).warnings
    assert f"missed --rate 1000: {load.results.unsent} of 300 requests" in warning


async def test_stop_ends_a_run_that_waits_for_its_next_request() -> None:
    async with fake_store() as (_, url):
        load = BenchmarkRun(plan(url, "put", rate=0.01, duration_s=3600.0))
        await load.fill()
        loop = asyncio.get_running_loop()
        began = loop.time()
        loop.call_later(1.5, load.stop)
        await load.run()
        assert loop.time() - began < 2
    document = load.results.document()
    assert (document["interrupted"], document["requests"], document["unsent"]) == (True, 1, 0)
    assert len(document["series"]) == 2


async def test_lock_that_is_not_acquired_is_not_a_success() -> None:
    async with fake_store() as (store, url):
        store.override = lambda request, data: (
            web.json_response({"ID": "s"})
            if "session" in request.path
            else web.Response(text="false")
            if "acquire" in request.query
            else None
        )
        load = BenchmarkRun(plan(url, "lock"))
        await load.fill()
        await load.run()
        tally = load.results.tallies[Operation.LOCK]
        assert (tally.answered, tally.unanswered.keys()) == (0, {RequestOutcome.REFUSED})
        assert await load.verify() == []


async def test_request_without_a_response_times_out_and_is_counted() -> None:
    async with fake_store() as (store, url):
        load = BenchmarkRun(plan(url, "put", timeout_s=0.3))
        await load.fill()
        store.pause = asyncio.Event()
        await load.run()
        assert load.results.tallies[Operation.PUT].unanswered[RequestOutcome.UNKNOWN] >= 4
        assert load.results.connections_lost >= 4
        store.pause.set()
        assert await load.verify() == []


async def test_unreachable_cluster_is_an_error(unused_tcp_port: int) -> None:
    """It must not be reported as a throughput of zero."""
    unreachable = plan(URL(f"http://127.0.0.1:{unused_tcp_port}"), "put")
    load = BenchmarkRun(unreachable)
    load.fill_s = 0.2
    with pytest.raises(PeerUnreachable, match="0 of 12 keys"):
        await load.fill()


@pytest.mark.parametrize(
    "wrong",
    [{"connections": 0}, {"keys": 3}, {"value_bytes": 3}, {"duration_s": 0}, {"rate": -1}],
)
def test_invalid_plan_is_rejected(wrong: dict[str, float]) -> None:
    with pytest.raises(BadRequest):
        plan(URL("http://localhost:1"), "put", **wrong)


def test_percentiles_are_accurate_to_two_percent() -> None:
    histogram = LatencyHistogram()
    assert histogram.percentile(0.99) == 0.0
    values = [0.0001 * 1.01**power for power in range(1000)]
    for value in values:
        histogram.add(value)
    for share in (0.01, 0.5, 0.9, 0.99, 0.999, 1.0):
        exact = values[max(0, round(share * 1000) - 1)]
        assert histogram.percentile(share) == pytest.approx(exact, rel=0.03)
    assert histogram.greatest == values[-1]
    bins = {item["up_to_ms"]: item["count"] for item in histogram.bins()}
    assert sum(bins.values()) == 1000
    assert bins[5] == pytest.approx(sum(0.002 < value <= 0.005 for value in values), abs=2)
    histogram.add(0.0)
    assert histogram.least == 0.0


@pytest.mark.parametrize(
    ("requests", "status", "option"),
    [
        ("", 403, "--prefix"),
        ("PUT|DELETE", 403, "--prefix"),
        ("catalog", 403, "--mix"),
        ("catalog", 500, ""),
    ],
)
async def test_denied_setup_names_an_option_and_leaves_nothing(
    requests: str, status: int, option: str
) -> None:
    """After a 500 the node may exist, so its failed removal is reported."""
    async with fake_store() as (store, url):
        store.override = lambda request, _: (
            web.Response(status=status)
            if re.search(requests, request.method + request.path)
            else None
        )
        load = BenchmarkRun(plan(url, "put health"))
        load.fill_s = 0.5
        with pytest.raises(PeerUnreachable) as raised:
            await load.fill()
        assert re.findall(r"--\w+", str(raised.value)) == option.split()
        assert bool(await load.clean()) == (status == 500)
        assert not store.data


@pytest.mark.parametrize(
    ("methods", "status", "advice"),
    [
        ("GET PUT", 401, "KVNODE_HTTP_AUTH"),
        ("PUT", 405, "pass GET, PUT"),
        ("GET", 302, "redirects"),
    ],
)
async def test_rejection_by_a_proxy_is_not_retried(methods: str, status: int, advice: str) -> None:
    async with fake_store() as (store, url):
        store.override = lambda request, _: (
            web.Response(status=status, text="<p>\nNo</p>") if request.method in methods else None
        )
        load = BenchmarkRun(plan(url, "put", rate=20))
        with pytest.raises(PeerUnreachable, match=rf"{status} <p> No</p> \(4\); .*{advice}"):
            await load.fill()
        assert await load.clean() == []
    assert store.requests == 4 + 12 * ("GET" not in methods)


@pytest.mark.parametrize(("rate", "retries_per_second"), [(20, 20), (0, 100)])
async def test_retries_keep_to_the_rate(rate: int, retries_per_second: int) -> None:
    async with fake_store() as (store, url):
        store.override = lambda *_: web.Response(status=502)
        load = BenchmarkRun(plan(url, "put", rate=rate))
        load.fill_s = 2
        with pytest.raises(PeerUnreachable, match="502"):
            await load.fill()
    assert 4 < store.requests <= 4 + 2 * retries_per_second
