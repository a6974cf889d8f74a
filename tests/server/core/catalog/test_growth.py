"""The leader limits the checks of a service or node across requests."""

from unittest.mock import Mock

import pytest

from kvnode.common import limits
from kvnode.errors import BadRequest
from kvnode.server.core.catalog.growth import GrowthGuard
from kvnode.server.core.store.commands.acl import Permitted
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.catalog import Deregister, Register
from kvnode.server.core.store.commands.txn import Txn, TxnOp, Verb
from kvnode.server.core.store.encoding.catalog import AnyRecord, Check, Node, Record, Service
from kvnode.server.core.store.store import Store
from tests.support.cluster import SimulatedCluster
from tests.support.store.memory import MemoryEngine

FULL = limits.SERVICE_CHECKS.maximum
LARGE_TAGS = ("t" * 60_000,)


class Leader:
    def __init__(self) -> None:
        self.store = Store(MemoryEngine())
        self.guard = GrowthGuard(self.store)
        self.log: list[Command] = []
        self.force(Register("n", Node("", "n", "a")))

    def propose(self, command: Command) -> str:
        """Return the error message, or an empty string if the command was appended."""
        error = self.guard.admit(command, len(self.log) + 1)
        if error is None:
            self.log.append(command)
        return str(error or "")

    def write(self, command: Command) -> str:
        error = self.propose(command)
        self.apply()
        return error

    def force(self, command: Command) -> None:
        """Write without limits, as an older version does."""
        self.log.append(command)
        self.apply()

    def apply(self) -> None:
        for index in range(self.store.applied_index + 1, len(self.log) + 1):
            self.store.apply_batch([(index, self.log[index - 1])])


@pytest.fixture
def leader() -> Leader:
    return Leader()


def service(tags: tuple[str, ...] = (), name: str = "s") -> Service:
    return Service("n", name, name, tags)


def checks(count: int, prefix: str = "c", owner: str = "s", notes: str = "") -> tuple[Check, ...]:
    return tuple(
        Check("n", f"{prefix}{n}", "", notes=notes, service_id=owner, is_local=True)
        for n in range(count)
    )


def register(tags: tuple[str, ...] = (), count: int = 0) -> Register:
    return Register("n", service=service(tags), checks=checks(count))


def txn(*records: Record, verb: Verb = Verb.SET) -> Txn:
    return Txn(tuple(TxnOp(verb, b"", record=AnyRecord.of(each)) for each in records), 1 << 22)


def test_tags_times_checks_is_limited_in_one_request(leader: Leader) -> None:
    assert "size of the service name and tags times" in leader.write(register(LARGE_TAGS, 100))
    assert "number of tags times" in leader.write(register(("t",) * 1000, 100))
    assert leader.write(register(LARGE_TAGS, 8)) == ""


def test_tags_cannot_grow_under_many_stored_checks(leader: Leader) -> None:
    assert leader.write(register(count=100)) == ""
    for command in (
        register(LARGE_TAGS),
        txn(service(LARGE_TAGS)),
        Permitted(1, register(LARGE_TAGS)),
    ):
        assert 'service "s" on node "n"' in leader.write(command)


def test_checks_cannot_accumulate_under_large_stored_tags(leader: Leader) -> None:
    leader.write(register(LARGE_TAGS))
    errors = [leader.write(Register("n", checks=(check,))) for check in checks(10)]
    assert [bool(error) for error in errors] == [False] * 8 + [True] * 2


def test_transaction_sees_its_earlier_operations(leader: Leader) -> None:
    assert "times the number of checks" in leader.write(txn(service(LARGE_TAGS), *checks(100)))


def test_shrinking_in_a_transaction_earns_no_credit(leader: Leader) -> None:
    """The operations after a failed compare-and-set still run, and would copy the stored tags."""
    leader.write(register(LARGE_TAGS))
    assert "times the number of checks" in leader.write(txn(service(), *checks(100), verb=Verb.CAS))


def test_writes_in_flight_count(leader: Leader) -> None:
    assert leader.propose(register(count=FULL)) == ""
    assert "number of checks of one service" in leader.propose(Register("n", checks=checks(1, "x")))
    assert "times the number of checks" in leader.propose(register(LARGE_TAGS))


def test_repeated_service_counts_while_it_is_in_flight(leader: Leader) -> None:
    """It skips the check of the limits, because the stored service has the same tags."""
    leader.write(register(LARGE_TAGS))
    leader.propose(Deregister("n", service_id="s"))
    assert leader.propose(register(LARGE_TAGS)) == ""
    leader.store.apply_batch([(len(leader.log) - 1, leader.log[-2])])
    assert "times the number of checks" in leader.propose(Register("n", checks=checks(100)))


@pytest.mark.parametrize(
    ("command", "scans"),
    [
        (register(("t",), 2), 0),
        (Register("n", checks=checks(2)), 0),
        (Register("n", checks=checks(1, "own", owner="")), 0),
        (register(("t", "u"), 2), 1),
        (Register("n", checks=checks(3)), 1),
        (Register("n", checks=checks(1, notes="n" * 100)), 1),
        (Register("n", checks=checks(1, "own")), 1),
        (Register("n", service=service(("t",)), checks=checks(1, "own", owner="")), 2),
    ],
)
def test_checks_are_scanned_only_if_a_quantity_may_grow(
    leader: Leader, monkeypatch, command: Register, scans: int
) -> None:
    leader.force(register(("t",), 2))
    leader.force(Register("n", checks=checks(1, "own", owner="", notes="n" * 100)))
    monkeypatch.setattr(MemoryEngine, "scan", scan := Mock(wraps=leader.store.engine.scan))
    assert leader.propose(command) == ""
    assert scan.call_count == scans


def test_check_cannot_regain_its_stored_size_after_another_took_the_space(leader: Leader) -> None:
    notes = "n" * (limits.CHECKS_SIZE.maximum * 2 // 3)
    large = Register("n", checks=checks(1, notes=notes))
    leader.force(register())
    leader.force(large)
    assert leader.propose(Register("n", checks=checks(1))) == ""
    assert leader.propose(Register("n", checks=checks(1, "x", notes=notes))) == ""
    assert 'service "s"' in leader.propose(large)


def test_check_cannot_regain_its_stored_size_after_an_unrelated_entry(leader: Leader) -> None:
    notes = "n" * (limits.CHECKS_SIZE.maximum * 2 // 3)
    large = Register("n", checks=checks(1, notes=notes))
    leader.force(register())
    leader.force(large)
    unrelated = Deregister("other", "", "")
    assert leader.propose(unrelated) == ""
    assert leader.propose(Register("n", checks=checks(1))) == ""
    assert leader.propose(Register("n", checks=checks(1, "x", notes=notes))) == ""
    leader.store.apply_batch([(leader.store.applied_index + 1, unrelated)])
    assert 'service "s"' in leader.propose(large)


def test_repeated_checks_count_toward_the_size_of_a_request(leader: Leader) -> None:
    notes = "n" * (limits.WRITTEN_CHECKS_SIZE.maximum * 2 // 3)
    leader.force(register())
    leader.force(Register("n", checks=checks(2, notes=notes)))
    assert "one request writes" in leader.propose(Register("n", checks=checks(2, notes=notes)))
    assert leader.propose(Register("n", checks=checks(1, notes=notes))) == ""


def test_deleted_checks_no_longer_count(leader: Leader) -> None:
    leader.write(register(count=FULL))
    one_more = Register("n", checks=checks(1, "x"))
    assert leader.write(one_more)
    leader.write(Deregister("n", check_id="c0"))
    assert leader.write(one_more) == ""


def test_full_service_can_replace_its_checks_and_enter_maintenance(leader: Leader) -> None:
    leader.write(register(count=FULL))
    replacement = Register("n", service=service(), checks=checks(FULL, "x"), replace_checks=True)
    assert leader.write(replacement) == ""
    maintenance = checks(1, "_service_maintenance:s")[0]._replace(type="maintenance")
    assert leader.write(Register("n", checks=(maintenance,))) == ""


def test_node_checks_are_limited_in_number_and_size(leader: Leader) -> None:
    many = checks(limits.NODE_CHECKS.maximum + 1, owner="")
    assert "node-level checks" in leader.write(Register("n", checks=many))
    large = checks(11, owner="", notes="x" * 100_000)
    assert leader.write(Register("n", checks=large[:10])) == ""
    assert "total size of the checks" in leader.write(Register("n", checks=large[10:]))


def test_older_data_above_the_limits_can_be_updated_but_not_grown(leader: Leader) -> None:
    leader.force(register(LARGE_TAGS, 100))
    assert leader.write(Register("n", checks=checks(1))) == ""
    assert leader.write(Register("n", checks=checks(1, "x")))
    assert "that one request writes" in leader.write(txn(*checks(100)))
    assert leader.write(register(count=100)) == ""


def test_number_of_examined_checks_is_limited(leader: Leader, monkeypatch) -> None:
    monkeypatch.setattr(limits, "AFFECTED_CHECKS", limits.AFFECTED_CHECKS._replace(maximum=3))
    for name in "ab":
        leader.force(Register("n", service=service(name=name), checks=checks(4, name, name)))
    assert "number of stored checks" in leader.write(txn(service(name="a"), service(name="b")))
    assert leader.write(txn(service(name="a"))) == ""


def test_leader_rejects_growth_that_a_follower_forwards() -> None:
    cluster = SimulatedCluster(3).found()
    leader = cluster.led_by(0)
    follower = next(machine for machine in cluster.machines if machine is not leader)
    node = Node("", "n", "a")
    writes = [
        follower.submit(Register("n", node, service(), checks(FULL // 2, prefix)))
        for prefix in "abc"
    ]
    cluster.until(lambda: all(write.calls for write in writes))
    assert [type(write.error) for write in writes] == [type(None), type(None), BadRequest]
    assert len(leader.replica.store.catalog().checks_of("n", "s")) == FULL
