"""The present load and its mix follow from the cluster's report of usage."""

import pytest

from kvnode.cli.bench.plan import Operation
from kvnode.cli.bench.present_load import PresentLoad
from kvnode.errors import BadRequest


def present(*clients: tuple[str, float, float], error: str = "") -> PresentLoad:
    loads = [
        {"MainRequest": request, "ReadsPerSecond": reads, "WritesPerSecond": writes, "Watchers": 2}
        for request, reads, writes in clients
    ]
    usage = {"Addresses": [{"Nodes": loads}], "Members": [{"Error": error}], "Truncated": False}
    return PresentLoad.of(usage, "load-test/")


def test_mix_follows_the_main_requests_and_omits_probes():
    load = present(
        ("GET /v1/kv/app/*", 15, 3),
        ("GET /v1/health/service/", 9, 0),
        ("PUT /v1/session/renew/", 0, 3),
        ("GET /health/ready", 5, 0),
    )
    assert load.mix() == {
        Operation.GET: 50, Operation.PUT: 10, Operation.HEALTH: 30, Operation.RENEW: 10,
    }  # fmt: skip
    assert load.document() == {"per_second": 30, "watchers": 8, "complete": True}


def test_scrape_does_not_hide_the_reads_of_an_application_on_the_same_host():
    load = present(("GET /metrics", 9.5, 0.5), ("GET /metrics", 0.5, 0))
    assert load.mix() == {Operation.GET: 95, Operation.PUT: 5}
    assert load.document()["per_second"] == 10


def test_idle_cluster_has_no_mix():
    assert present(("GET /v1/kv/a", 0.2, 0)).mix() == {}


def test_silent_member_makes_the_load_incomplete():
    assert not present(error="timed out").is_complete


@pytest.mark.parametrize("prefix", ["kvnode-bench/", "load-test/"])
def test_earlier_benchmark_is_not_taken_for_the_present_load(prefix):
    with pytest.raises(BadRequest, match="includes a benchmark"):
        present((f"DELETE /v1/kv/{prefix}*", 900, 900))


def test_earlier_benchmark_of_health_queries_is_recognized_too():
    with pytest.raises(BadRequest, match="includes a benchmark"):
        present(("GET /v1/health/service/kvnode-bench-1a2b", 900, 0))
