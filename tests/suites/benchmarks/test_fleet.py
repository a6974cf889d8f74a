"""A fleet's sizes are comparable, and its results are verified."""

from types import SimpleNamespace

import pytest

from benchmarks.application import Application, Fleet
from benchmarks.fleet import address_fleet, per_thousand, verify_passing
from benchmarks.processes import HarnessError

FLEET = Fleet(applications=1, services=1, replacements_per_s=1)


def application() -> Application:
    return Application(0, FLEET, ports=[], health_port=0)


def cluster_listing(**owners: str) -> SimpleNamespace:
    rows = [{"Service": {"ID": name}, "Node": {"Node": owner}} for name, owner in owners.items()]
    return SimpleNamespace(request=lambda *_: rows)


def test_services_and_deployment_through_the_address_are_proportional_to_the_size():
    small, large = address_fleet(200), address_fleet(2000)
    assert (small.services, large.services) == (20, 200)
    assert (small.replacements_per_s, large.replacements_per_s) == (1, 10)


def test_cost_per_thousand_excludes_the_empty_cluster():
    figures = {"empty_millicores": 20, "empty_kib_per_s": 3, "empty_mib": 70}
    figures |= {"rest_millicores": 60, "deployment_millicores": 120}
    figures |= {"rest_kib_per_s": 2, "memory_mib": 74}
    assert per_thousand(figures, 200) == {
        "rest_millicores_per_thousand": 200,
        "rest_kib_per_s_per_thousand": 0,
        "deployment_millicores_per_thousand": 500,
        "memory_mib_per_thousand": 20,
    }


def test_watcher_records_each_awaited_instance_once_and_only_by_its_whole_id():
    watcher = application()
    watcher.awaited = {"new-1": 0.0, "new-12": 0.0}
    for _ in range(2):
        watcher.record_arrivals(b'[{"ID":"new-12"}]')
    assert list(watcher.awaited) == ["new-1"]
    assert len(watcher.delays_s) == 1


def test_instance_that_is_not_passing_invalidates_the_run():
    with pytest.raises(HarnessError, match="old-0 is not passing"):
        verify_passing(cluster_listing(), FLEET, [application()])


@pytest.mark.parametrize(
    ("uses_address", "right", "wrong"), [(True, "_cluster", "n0"), (False, "n0", "_cluster")]
)
def test_instance_must_have_the_owner_that_its_address_implies(uses_address, right, wrong):
    fleet = FLEET._replace(uses_cluster_address=uses_address)
    verify_passing(cluster_listing(**{"old-0": right}), fleet, [application()])
    with pytest.raises(HarnessError, match="wrong owner"):
        verify_passing(cluster_listing(**{"old-0": wrong}), fleet, [application()])
