"""A blocking query is confirmed once, by a read that begins after it has arrived and woken (RC-65)."""

import random

import pytest

from kvnode.errors import NoLeader, PermissionDenied
from kvnode.server.api.http import HttpSettings
from kvnode.server.api.http.admission import AdmissionControl
from kvnode.server.api.http.blocking import BlockingQueryManager
from kvnode.server.api.http.listing.list_builder import ListBuilder
from kvnode.server.api.http.operations import KEYS, WatchCondition
from kvnode.server.api.http.query_options import NO_OPTIONS
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.replication.replica.requests.intake import Intake
from tests.support.cluster import Completion, Machine, SimulatedCluster
from tests.support.planted import fails_with


class Queries:
    """The blocking queries on the key ``a`` of a follower. A query's result is the key's value."""

    def __init__(self, *, recheck: bool = False) -> None:
        self.cluster = SimulatedCluster(3).found()
        self.leader = self.cluster.led_by(0)
        self.follower: Machine = self.cluster.machines[1]
        self.index = self.write(b"old")
        self.cluster.run(1)
        self.reads = 0
        self._recheck = recheck
        replica, clock = self.follower.replica, self.follower.clock
        self._read = replica.read
        replica.read = self._counted_read
        self._admission = AdmissionControl(connections_max=1, requests_max=9, bytes_max=1)
        lists = ListBuilder(HttpSettings(node_name="n"), clock)
        self._manager = BlockingQueryManager(
            replica, self._admission, lists, clock, random.Random(0)
        )

    def _counted_read(self, consistency, done) -> None:
        self.reads += 1
        self._read(consistency, done)

    def write(self, value: bytes) -> int:
        completion = self.leader.submit(KvSet(b"a", value))
        self.cluster.until(lambda: completion.calls)
        return completion.value.index

    def start(self, index: int, wait_s: float = 60.0, has_changed=None) -> Completion:
        completion, store = Completion(), self.follower.replica.store

        def is_newer(*_: object) -> bool:
            return store.get(b"a").modify_index > index

        def done(view, error) -> None:
            completion(view and store.get(b"a").value, error)

        watch = WatchCondition(KEYS, b"a", False, has_changed or is_newer, self._recheck)
        self._admission.enter()
        self._manager.start(NO_OPTIONS._replace(index=index, wait_s=wait_s), watch, done)
        assert not completion.calls
        return completion

    def result(self, completion: Completion, within_s: float = 1.0) -> bytes | None:
        self.cluster.until(lambda: completion.calls, within_s)
        return completion.value

    def delay_messages_to_follower(self, seconds: float) -> None:
        network = self.cluster.network
        usual = network.delay
        network.delay = lambda start, to: seconds if to == self.follower.name else usual(start, to)


@pytest.mark.parametrize("ending", ["change", "timeout", "earlier change"])
def test_query_costs_one_read(ending: str) -> None:
    queries = Queries()
    query = queries.start(queries.index - (ending == "earlier change"), wait_s=0.5)
    if ending == "change":
        queries.cluster.run(0.2)
        assert queries.reads == 0
        queries.write(b"new")
    assert queries.result(query) == (b"new" if ending == "change" else b"old")
    assert queries.reads == 1


def test_lagging_node_reports_a_change_that_preceded_the_query() -> None:
    queries = Queries()
    queries.delay_messages_to_follower(0.2)
    queries.write(b"new")
    assert queries.result(queries.start(queries.index)) == b"new"
    assert queries.reads == 1


@pytest.mark.parametrize(("recheck", "reads"), [(False, 1), (True, 2)])
def test_query_that_is_ahead_of_the_node_waits_for_a_later_change(
    recheck: bool, reads: int
) -> None:
    queries = Queries(recheck=recheck)
    queries.delay_messages_to_follower(0.2)
    query = queries.start(queries.write(b"seen"))
    queries.cluster.run(2)
    assert not query.calls
    queries.write(b"new")
    assert queries.result(query) == b"new"
    assert queries.reads == reads


@fails_with(
    BlockingQueryManager._read_for_woken,
    "self._read(consistency, self._woken.pop(consistency))",
    "self._on_read(consistency, self._woken.pop(consistency), ReadView(True, 0), None)",
)
def test_timeout_on_a_lagging_node_returns_the_latest_value() -> None:
    queries = Queries()
    queries.delay_messages_to_follower(0.2)
    queries.write(b"new")
    assert queries.result(queries.start(queries.index, wait_s=0.01)) == b"new"


@fails_with(
    BlockingQueryManager._read_for_woken,
    "self._read(consistency, self._woken.pop(consistency))",
    "self._replica.read(consistency, lambda *outcome: "
    "self._on_read(consistency, self._woken.pop(consistency), *outcome))",
)
def test_query_does_not_join_a_read_that_began_before_it_arrived() -> None:
    queries = Queries()
    queries.delay_messages_to_follower(0.2)
    first = queries.start(queries.index, wait_s=0.01)
    queries.cluster.run(0.05)  # the leader has sent the read index
    queries.write(b"new")
    second = queries.start(queries.index, wait_s=0.01)
    assert queries.result(first) == b"old"
    assert queries.result(second) == b"new"


def test_denial_on_arrival_is_decided_again_after_a_read() -> None:
    queries = Queries()
    queries.delay_messages_to_follower(0.2)
    granted_at = queries.write(b"granted")

    def has_changed(store, _changed_since) -> bool:
        if store.data_index < granted_at:
            raise PermissionDenied
        return True

    assert queries.result(queries.start(queries.index, has_changed=has_changed)) == b"granted"


@pytest.mark.parametrize("isolated_for_s", [0.0, 2.5, 10.0])
def test_node_without_a_leader_fails_a_query_promptly(isolated_for_s: float) -> None:
    queries = Queries()
    queries.cluster.isolate(queries.follower)
    queries.cluster.run(isolated_for_s)
    query = queries.start(queries.index)
    detection_s = 0.0 if isolated_for_s else 4.0
    queries.result(query, detection_s + queries.cluster.settings.leader_wait_s + 0.5)
    assert isinstance(query.error, NoLeader)


@fails_with(BlockingQueryManager._park_on_arrival, "replica.isolation.is_isolated or ", "")
def test_query_is_confirmed_before_it_waits_on_a_node_that_is_stuck() -> None:
    """Such a node hears from the leader, and has announced its isolation before the query arrived."""
    queries = Queries()
    queries.follower.replica.isolation.update(True)
    queries.start(queries.index)
    assert queries.reads == 1


@fails_with(Intake.is_in_sync, "not life.may_serve or ", "")
def test_stopped_node_fails_a_query_immediately() -> None:
    queries = Queries()
    queries.follower.replica.halt()
    query = queries.start(queries.index)
    queries.result(query, 0.1)
    assert isinstance(query.error, NoLeader)
