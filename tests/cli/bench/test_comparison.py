"""A comparison finds a planted slowdown, and does not report noise."""

from random import Random

import pytest
from yarl import URL

from kvnode.cli.bench.comparison import compare, differing_settings, p_value, side_by_side
from kvnode.cli.bench.plan import Operation, RequestOutcome
from kvnode.cli.bench.results import Results
from kvnode.cli.bench.summary import RunSummary
from tests.support.fake_store import plan


def measured(
    seed,
    *,
    put_factor=1.0,
    rounds=10,
    failures=0,
    rate=200,
    late_ms=0.5,
    stalls=0,
    tail_ms=0,
    cpu=0.1,
    outage_s=0,
    is_paced=True,
    unsent=0,
) -> RunSummary:
    """Return a run with 20 % puts whose latency varies between requests, rounds and runs."""
    random = Random(seed)
    settings = plan(
        URL("http://unused"), "put get", duration_s=rounds, rounds=rounds, rate=rate * is_paced
    )
    results = Results(settings, lambda: 0)
    results.begin(1)
    run_s = 0.005 * random.uniform(0.97, 1.03)
    for second in range(1 + outage_s, rounds + 1):
        round_s = run_s * random.uniform(0.95, 1.05) + (0.5 if second <= stalls else 0)
        for number in range(rate):
            operation, factor = (Operation.GET, 1) if number % 5 else (Operation.PUT, put_factor)
            latency_s = round_s * factor * random.lognormvariate(0, 0.2)
            results.note(operation, RequestOutcome.ANSWERED, second - latency_s, second)
            results.busy_s += latency_s
    for _ in range(failures):
        results.note(Operation.PUT, RequestOutcome.UNKNOWN, rounds, rounds)
    results.unsent = unsent
    results.end(rounds + 1)
    generator = {"cpu": cpu, "lateness_ms": {"p50": late_ms, "p99": tail_ms or late_ms}}
    return RunSummary.of("run", results.document() | {"generator": generator})


def test_at_most_one_of_ten_identical_pairs_differs():
    texts = [compare(measured(seed), measured(seed + 10)).text for seed in range(10)]
    assert texts.count("No clear difference.") >= 9


@pytest.mark.parametrize("seed", range(10))
def test_slowdown_of_one_operation_by_30_percent_is_found(seed):
    fast, slow = measured(seed), measured(seed + 10, put_factor=1.3)
    assert compare(fast, slow).state == "failed"
    assert "is faster" in compare(slow, fast).text
    assert {row[0]: row[-1] for row in side_by_side([fast, slow])}["put p50 ms"] == "worse"


@pytest.mark.parametrize("change", [{"rounds": 4}, {"failures": 1}, {"rate": 100}, {"late_ms": 9}])
def test_unfair_comparison_is_inconclusive(change):
    verdict = compare(measured(1), measured(2, put_factor=0.5, **change))
    assert (verdict.state, verdict.is_fatal) == ("unknown", True)


def test_slowdown_that_the_spread_hides_is_not_green():
    verdict = compare(measured(2, rounds=5), measured(12, rounds=5, put_factor=1.3))
    assert verdict.state == "warning"
    assert verdict.is_fatal
    assert "could hide a slowdown" in verdict.detail


def test_slowdown_that_a_later_generator_explains_is_not_blamed_on_the_cluster():
    assert compare(measured(1), measured(1, put_factor=1.3, late_ms=1.5)).state == "warning"


def test_p_value_is_exact():
    assert p_value(range(5), range(5, 10)) == 2 / 252
    assert p_value([1, 2, 6], [3, 4, 7, 8]) == 2 * 4 / 35
    assert p_value([1] * 5, [1] * 5) == 1


@pytest.mark.parametrize("put_factor", [1.0, 0.5])
def test_stalls_in_a_few_rounds_are_not_green(put_factor):
    verdict = compare(measured(1), measured(1, stalls=3, put_factor=put_factor))
    assert verdict.state == "warning"
    assert "slowdown of total p99 ms" in verdict.detail


@pytest.mark.parametrize(
    ("before", "after", "state"),
    [
        ({"tail_ms": 9}, {"put_factor": 18}, "failed"),
        ({"cpu": 1}, {"put_factor": 18}, "failed"),
        ({}, {"put_factor": 18, "tail_ms": 60}, "failed"),
        ({}, {"put_factor": 18, "cpu": 1}, "unknown"),
        ({}, {"put_factor": 1.5, "tail_ms": 9}, "unknown"),
        ({"tail_ms": 9}, {}, "unknown"),
        ({}, {"tail_ms": 6}, "passed"),
        ({"put_factor": 18, "tail_ms": 40}, {}, "passed"),
    ],
)
def test_generator_obstructs_only_what_it_could_explain(before, after, state):
    runs = measured(1, **before), measured(1, **after)
    assert any(run.is_generator_limit for run in runs)
    assert compare(*runs).state == state


def test_outage_in_a_few_rounds_is_not_green():
    verdict = compare(measured(1), measured(1, outage_s=3))
    assert verdict.is_fatal
    assert "slowdown of total per second" in verdict.detail


def test_equal_wait_for_the_last_responses_is_not_an_outage():
    run = measured(1)
    run.figures["total per second"] /= 2
    assert not compare(run, run).is_fatal


@pytest.mark.parametrize(("stalls", "is_fatal"), [(0, False), (3, True)])
def test_one_bad_round_of_the_baseline_does_not_excuse_stalls(stalls, is_fatal):
    baseline = measured(1)
    baseline.rounds["total p99 ms"][0] = 2000
    assert compare(baseline, measured(1, stalls=stalls)).is_fatal == is_fatal


def test_failures_are_compared_by_their_share():
    long, short = measured(1, rounds=40, failures=16), measured(1, failures=15)
    assert "larger share of unsuccessful" in compare(long, short).text
    assert not compare(short, long).is_fatal


def test_equal_share_of_failures_in_longer_rounds_is_not_a_slowdown():
    def failing(round_s):
        settings = plan(URL("http://unused"), "put", duration_s=5 * round_s, rounds=5, rate=200)
        results = Results(settings, lambda: 0)
        results.begin(1)
        for number in range(1000 * round_s):
            outcome = RequestOutcome.ANSWERED if number % 200 else RequestOutcome.REFUSED
            now = 1.001 + number / 200
            results.note(Operation.PUT, outcome, now - 0.005, now)
        results.end(1 + 5 * round_s)
        return RunSummary.of("run", results.document())

    assert compare(failing(1), failing(2)).state == "passed"


@pytest.mark.parametrize(
    ("before", "after", "is_fatal"), [(0, 160, True), (0, 10, False), (160, 160, False)]
)
def test_requests_that_were_never_sent_are_not_green(before, after, is_fatal):
    verdict = compare(measured(1, unsent=before), measured(1, unsent=after))
    assert (verdict.is_fatal, "never sent" in verdict.text) == (is_fatal, is_fatal)


@pytest.mark.parametrize(("before", "after", "is_fatal"), [(0, 1, True), (1, 1, False)])
def test_short_outage_of_a_run_without_a_rate_is_not_green(before, after, is_fatal):
    runs = [measured(1, rounds=20, is_paced=False, outage_s=each) for each in (before, after)]
    verdict = compare(*runs)
    assert (verdict.is_fatal, "without a success" in verdict.text) == (is_fatal, is_fatal)


def test_one_bad_round_of_the_baseline_does_not_excuse_lost_throughput():
    verdict = compare(measured(1, outage_s=1), measured(1, outage_s=4))
    assert verdict.is_fatal
    assert "slowdown of total per second" in verdict.detail


@pytest.mark.parametrize(("failures", "is_fatal"), [(40, True), (10, False)])
def test_p99_that_failures_hide_is_not_reported_as_tested(failures, is_fatal):
    verdict = compare(measured(1, failures=50), measured(1, failures=failures))
    assert verdict.is_fatal == is_fatal
    assert ("too few successful requests for total p99" in verdict.text) == is_fatal


@pytest.mark.parametrize(
    ("change", "names"),
    [
        ({"mix": {"get": 80, "put": 20}}, []),
        ({"mix": {"put": 1, "get": 4}}, []),
        ({"rate": 100}, []),  # jq rewrites 100.0
        ({"mix": {"get": 20, "put": 80}}, ["mix"]),
        ({"mix": {"put": 20, "stale": 80}}, ["mix"]),
    ],
)
def test_settings_are_compared_by_their_meaning(change, names):
    document = Results(plan(URL("http://unused"), "put get"), lambda: 0).document()
    settings = document["settings"] | {"mix": {"put": 20, "get": 80}, "rate": 100.0}
    before = RunSummary.of("before", document | {"settings": settings})
    after = RunSummary.of("after", document | {"settings": settings | change})
    assert differing_settings(before, after) == names
