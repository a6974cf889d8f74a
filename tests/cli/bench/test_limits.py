"""The report names each planted limit, and blames nothing else. The figures are from real runs."""

import pytest
from yarl import URL

from kvnode.cli.bench.plan import Operation, RequestOutcome
from kvnode.cli.bench.report import render
from kvnode.cli.bench.resources import Scrape
from kvnode.cli.bench.results import Results
from kvnode.cli.bench.summary import RunSummary
from tests.support.fake_store import plan

IDLE = {"cpu": 0.09, "cpu_wait": 0.04, "disk_busy": 0.03, "sync_ms": 0.95}
SLOW_DISK = {"cpu": 0.12, "cpu_wait": 0.14, "disk_busy": 0.98, "sync_ms": 33.98}
STALLED_DISK = {"sync_ms": 3.1, "longest_sync_above_ms": 250}
SATURATED = {"cpu": 0.78, "cpu_wait": 0.19}
STARVED = {"cpu": 0.18, "cpu_wait": 0.38, "disk_busy": 0.2, "sync_ms": 2.6}
CROWDED = {"cpu": 0.41, "cpu_wait": 0.49, "disk_busy": 0.83, "sync_ms": 6.0}
LIMITS = {"core", "disk", "generator", "machine", "build"}


def recorded(
    nodes=({}, {}, {}), *, write_ms=4.0, rate=100, generator=None, other_cores=0.0, **fields
) -> dict:
    """Return the document of a run on three local nodes, of which the first leads."""
    results = Results(plan(URL("http://unused"), "put", duration_s=4, rate=rate), lambda: 0)
    results.begin(1)
    for number in range(400):
        now = 1 + number / 100
        results.note(Operation.PUT, RequestOutcome.ANSWERED, now - write_ms / 1000, now)
        results.busy_s += write_ms / 1000
    results.end(5)
    common = {"members": 3, "compiled": True, "local": True, "longest_sync_above_ms": 2} | IDLE
    servers = [
        common | {"name": f"n{number}", "leader": not number} | node
        for number, node in enumerate(nodes)
    ]
    for server in servers:
        server["process_cpu"] = server["cpu"]
    usage = {"cpu": 0.05, "cpu_wait": 0.02, "lateness_ms": {"p50": 0.5, "p99": 1.6}}
    usage |= generator or {}
    machine = {
        "cores": 2,
        "busy_cores": other_cores + usage["cpu"] + sum(each["cpu"] or 0 for each in servers),
        "generator_cores": usage["cpu"],
        "has_servers": True,
    }
    measured = {"server": "kvnode 1", "servers": servers, "generator": usage, "machine": machine}
    return results.document() | measured | fields


def named(document: dict) -> dict[str, str]:
    verdicts = RunSummary.of("run", document).verdicts
    return {subject: verdicts[subject].text for subject in LIMITS & verdicts.keys()}


@pytest.mark.parametrize(
    "document",
    [
        recorded(),
        recorded(rate=0),
        recorded(other_cores=1.3),
        recorded([SATURATED, {}, {}]),
        recorded([{}, {}, SLOW_DISK]),
        recorded([{}, {}, SLOW_DISK], write_ms=75, rate=0),
        recorded([{"sync_ms": 6}] * 3, write_ms=200),
        recorded([SLOW_DISK | STARVED] * 3, write_ms=75, thresholds=["p99<1s"]),
    ],
    ids=[
        "sound", "no rate", "harmless neighbours", "busy at its rate", "slow follower",
        "slow follower and distant cluster", "distant cluster", "thresholds met",
    ],
)  # fmt: skip
def test_nothing_is_blamed(document):
    assert named(document) == {}


@pytest.mark.parametrize(
    ("nodes", "names"),
    [([SLOW_DISK, {}, {}], "n0 (leader)"), ([{}, SLOW_DISK, SLOW_DISK], "n1, n2")],
)
def test_slow_disk_is_named(nodes, names):
    document = recorded(nodes, write_ms=75)
    text = f"The disk was a limit: {names} took 34 ms for a sync on average."
    assert named(document) == {"disk": text}
    assert text in render([RunSummary.of("run", document)])


def test_stall_of_a_fast_disk_is_named_if_it_explains_a_miss():
    document = recorded([STALLED_DISK, {}, {}], write_ms=400, thresholds=["p99<20ms"])
    assert named(document) == {"disk": "The disk stalled: n0 (leader) took over 250 ms for a sync."}


@pytest.mark.parametrize("shortfall", [{"rate": 0}, {"unsent": 90}, {"thresholds": ["p99<1ms"]}])
def test_saturated_core_is_named(shortfall):
    assert named(recorded([SATURATED, {}, {}], **shortfall)) == {
        "core": "A server's core was a limit: n0 (leader) used 78% of a core."
    }


def test_starved_server_is_named():
    assert named(recorded([STARVED, {}, {}], other_cores=1.3)) == {
        "machine": "Other programs were a limit: n0 (leader) waited for a core 38% of the time."
    }


@pytest.mark.parametrize(
    ("nodes", "other_cores"),
    [([CROWDED] * 3, 0.1), ([CROWDED], 1.0), ([STARVED | {"local": False}] * 3, 1.0)],
    ids=["only the nodes", "unmeasured nodes", "another machine"],
)
def test_shortage_of_cpu_is_not_blamed_on_the_disk_or_on_unseen_programs(nodes, other_cores):
    verdicts = named(recorded(nodes, write_ms=14, rate=0, other_cores=other_cores))
    assert verdicts.keys() == {"machine"}
    assert verdicts["machine"].startswith("A shortage of CPU")


def test_starved_generator_is_named():
    verdicts = named(recorded(generator={"cpu": 0.05, "cpu_wait": 0.89}, other_cores=1.3))
    assert verdicts.keys() == {"generator", "machine"}
    assert "waited for it 89% of the time" in verdicts["generator"]
    assert verdicts["machine"].startswith("Other programs were a limit: the generator waited")


def test_saturated_generator_needs_more_processes():
    run = RunSummary.of("run", recorded(rate=0, generator={"cpu": 0.97}))
    assert "--processes" in run.verdicts["generator"].detail
    assert "reached at least" in run.answer.text


def test_search_names_the_limit_of_its_lowest_miss():
    capacity = {"rate": 3600, "target": ["p99<20ms"], "limit": "cluster", "steps": []}
    present = {"per_second": 30, "watchers": 0, "complete": True}
    capacity["lowest_miss"] = recorded([SATURATED, {}, {}])
    document = recorded(capacity=capacity, present_load=present)
    assert named(document).keys() == {"core"}
    assert RunSummary.of("run", document).answer.text == (
        "Your cluster serves 30 requests/s now, and sustains 3,600 more at p99 < 20 ms."
    )


def test_capacity_on_a_machine_without_free_cores_is_a_lower_limit():
    capacity = {"rate": 54.6875, "target": ["p99<20ms"], "limit": "cluster", "steps": []}
    capacity["lowest_miss"] = recorded([STARVED] * 3, other_cores=1.3)
    run = RunSummary.of("run", recorded(capacity=capacity))
    assert run.answer.text == "Your cluster sustains at least 54.7 requests/s at p99 < 20 ms."
    assert "54.7 requests" in run.verdicts["capacity"].text


def test_unmeasured_nodes_are_mentioned_beside_a_limit():
    run = RunSummary.of("run", recorded([SATURATED], rate=0))
    assert "core" in run.verdicts
    assert "Only 1 of 3 nodes" in run.answer.detail


def test_build_that_is_not_compiled_is_named():
    assert named(recorded([{}, {"compiled": False}, {}])) == {
        "build": "The build of n1 is not compiled."
    }


@pytest.mark.parametrize(
    ("server", "nodes", "statement"),
    [
        ("Consul 1.8.7", [], ""),
        ("kvnode 1", [], "Not all cores were measured"),
        ("kvnode 1", [{"cpu": None, "cpu_wait": None}, {}, {}], "Not all cores were measured"),
        ("kvnode 1", [{}], "Only 1 of 3 nodes"),
        ("kvnode 1", [{}] * 3, "No core or disk was saturated"),
    ],
)
def test_answer_rules_out_only_what_was_measured(server, nodes, statement):
    detail = RunSummary.of("run", recorded(nodes, rate=0, server=server)).answer.detail
    coverage = detail.removeprefix("The mix was put=1.").strip()
    assert coverage.startswith(statement)
    assert bool(coverage) == bool(statement)


def test_usage_is_the_difference_of_two_scrapes():
    def scrape(at: float, cpu_s: float, fast: int, slow: int) -> Scrape:
        syncs = "kvnode_log_sync_duration_seconds"
        lines = [
            'kvnode_info{node="n0",role="leader"} 1.0',
            "kvnode_raft_members 3.0",
            f"kvnode_loop_cpu_seconds_total {cpu_s}",
            f'{syncs}_bucket{{le="0.01"}} {fast}',
            f'{syncs}_bucket{{le="0.25"}} {fast}',
            f'{syncs}_bucket{{le="0.5"}} {fast + slow}',
            f'{syncs}_bucket{{le="+Inf"}} {fast + slow}',
            f"{syncs}_sum {fast * 0.001 + slow * 0.4}",
        ]
        return Scrape.parse("\n".join(lines), at)

    before = scrape(10, 3, 50, 7)
    usage = scrape(12, 4, 149, 8).usage_since(before)
    assert (usage["cpu"], usage["cpu_wait"], usage["disk_busy"]) == (0.5, None, 0.25)
    assert (usage["sync_ms"], usage["longest_sync_above_ms"]) == (4.99, 250)
    assert scrape(12, 4, 50, 7).usage_since(before)["sync_ms"] is None
