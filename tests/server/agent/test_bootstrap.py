"""Some nodes never bootstrap a cluster, regardless of their settings (RC-55, decision 0006)."""

from typing import Any

import pytest

from kvnode.server.agent.startup.bootstrap import decide_bootstrap
from kvnode.server.config import Config

POD = {"KUBERNETES_SERVICE_HOST": "10.0.0.1"}


def expect(name: str, *, pod: bool = True, aside: bool = False, **settings: object) -> int:
    config = Config(node_name=name, **{"bootstrap_expect": 3, **settings})  # type: ignore[arg-type]
    found, why, _ = decide_bootstrap(config, POD if pod else {}, name, set_aside=aside)
    assert bool(why) == (found == 0 < config.bootstrap_expect)
    return found


@pytest.mark.parametrize(("name", "number"), [("kv-0", 3), ("kv-2", 3), ("kv-3", 0), ("kv-12", 0)])
def test_higher_ordinal_never_bootstraps(name: str, number: int) -> None:
    """Otherwise, empty pods could bootstrap a second cluster while the first one is down."""
    assert expect(name) == number
    assert expect(name, pod=False, kubernetes_statefulset="kv") == number


def test_numbers_in_names_are_not_ordinals_outside_kubernetes() -> None:
    """``node-1`` to ``node-3`` can all be initial nodes."""
    assert expect("node-3", pod=False) == 3
    assert expect("node-17", pod=False) == 3


def test_node_name_that_differs_from_the_pod_has_no_ordinal() -> None:
    config = Config(node_name="kv-7", bootstrap_expect=3)
    assert decide_bootstrap(config, POD, "some-pod-x7k2p", set_aside=False).expect == 3
    assert expect("other-7", kubernetes_statefulset="kv") == 3


def test_dev_node_bootstraps_in_any_pod() -> None:
    assert expect("playground-7", dev=True, bootstrap=True, bootstrap_expect=1) == 1


def test_ordinals_may_begin_above_zero() -> None:
    numbers = [expect(f"kv-{n}", kubernetes_first_ordinal=5) for n in (5, 7, 8)]
    assert numbers == [3, 3, 0]


def test_read_replica_and_node_with_quarantined_data_never_bootstrap() -> None:
    assert expect("kv-0", read_replica=True) == 0
    assert expect("kv-0", aside=True) == 0


def test_node_without_bootstrap_expect_logs_no_reason() -> None:
    assert decide_bootstrap(Config(read_replica=True), POD, "kv-9", set_aside=True).refusal == ""


def test_server_without_bootstrap_expect_pledges_only_in_place_of_consul() -> None:
    def pledges(
        host: str = "b", *, pod: bool = False, aside: bool = False, **settings: Any
    ) -> bool:
        config = Config(node_name="b", **{"stands_in_for_consul": True, **settings})
        decision = decide_bootstrap(config, POD if pod else {}, host, set_aside=aside)
        return decision.pledges_without_expect

    assert pledges()
    assert pledges("server-2")
    assert pledges("consul-7d4b9c6f5-x7k2p", pod=True)
    assert not pledges(stands_in_for_consul=False)
    assert not pledges(read_replica=True)
    assert not pledges(aside=True)
    assert not pledges("consul-2", pod=True)
    assert not pledges(kubernetes_statefulset="kv")
