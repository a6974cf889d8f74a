"""Catalog commands and their effects on records, indexes and sessions."""

from collections.abc import Iterator

import pytest

from kvnode.server.core.store.cache.read_cache import DataVersion
from kvnode.server.core.store.changes import CheckChange, IndexChange
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.catalog import Deregister, Register, UpdateCheck
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.commands.sessions import KvLock, SessionCreate
from kvnode.server.core.store.encoding.catalog import (
    CRITICAL,
    PASSING,
    Check,
    CheckDefinition,
    Node,
    Service,
)
from kvnode.server.core.store.encoding.records import (
    BY_NAME,
    BY_SERVICE,
    CHECKS,
    INDEXES,
    NODES,
    RELEASE,
    SERVICES,
    SESSIONS,
    key_range,
)
from kvnode.server.core.store.results import RefusalReason, Refused
from kvnode.server.core.store.snapshot import load
from kvnode.server.core.store.store import Store
from tests.support.store.checks import check as audit
from tests.support.store.memory import MemoryEngine
from tests.support.store.random_entries import entries

ONE = "7a0e3f62-0c4d-4a44-8e0e-5d6f3f1f0a77"
TWO = "7a0e3f62-0c4d-4a44-8e0e-5d6f3f1f0a78"
NODE = Node("", "n1", "10.0.0.1")
WEB = Service("n1", "web-1", "web", ("a",), port=80)
SERF = Check("n1", "serfHealth", "Serf", PASSING)
TTL = Check(
    "n1",
    "ttl",
    "t",
    PASSING,
    service_id="web-1",
    type="ttl",
    definition=CheckDefinition(ttl_ns=10**10),
    is_local=True,
)
ALL = Register("n1", NODE, WEB, (SERF, TTL))


class Applied:
    """Applies commands to a store, and checks its consistency after each one."""

    def __init__(self) -> None:
        self.store = Store(MemoryEngine())
        self.touched: list[tuple[int, bytes]] = []
        self.checks: list[Check | None] = []
        self.store.listeners[IndexChange] = lambda index, name: self.touched.append((index, name))
        self.store.listeners[CheckChange] = self.checks.append

    def __call__(self, command: Command) -> object:
        """Apply one command and return its result."""
        value = self.store.apply_batch([(self.store.applied_index + 1, command)])[0].value
        assert audit(self.store) == []
        return value

    def indexes(self) -> dict[str, int]:
        catalog = self.store.catalog()
        names = ("nodes", "services", "checks", "service.web")
        return {name: catalog.index(name) for name in names}


@pytest.fixture
def applied() -> Iterator[Applied]:
    made = Applied()
    yield made
    made.store.engine.close()


def session(session_id: str, *checks: str, services: tuple[str, ...] = ()) -> SessionCreate:
    of_services = tuple([(name, "") for name in services])
    return SessionCreate(session_id, "", "n1", 0, RELEASE, "", 0, checks, of_services, checked=True)


def test_registered_records_can_be_read(applied: Applied) -> None:
    assert applied(ALL) is True
    catalog = applied.store.catalog()
    assert catalog.nodes() == [NODE._replace(create_index=1, modify_index=1)]
    [found] = catalog.instances("WEB", checks=True)
    assert found.service == WEB._replace(create_index=1, modify_index=1)
    assert [(check.check_id, check.service_name, check.service_tags) for check in found.checks] == [
        ("serfHealth", "", ()),
        ("ttl", "web", ("a",)),
    ]
    assert applied.indexes() == {"nodes": 1, "services": 1, "checks": 1, "service.web": 1}


def test_identical_registration_advances_no_index_and_notifies_no_listener(
    applied: Applied,
) -> None:
    applied(ALL)
    before = applied.store.digest
    applied.touched.clear()
    assert applied(ALL) is True
    assert applied.indexes() == {"nodes": 1, "services": 1, "checks": 1, "service.web": 1}
    assert (applied.touched, applied.store.digest) == ([], before)


def test_names_are_case_insensitive_and_case_preserving(applied: Applied) -> None:
    applied(ALL)
    catalog = applied.store.catalog()
    assert catalog.node("N1") == catalog.node("n1")
    service = catalog.service("N1", "WEB-1")
    assert service is not None
    assert service.name == "web"


def test_node_check_advances_the_index_of_its_services(applied: Applied) -> None:
    """The response of ``health/service`` includes the node's checks."""
    applied(ALL)
    applied(Register("n1", checks=(SERF._replace(output="x"),)))
    assert applied.indexes() == {"nodes": 1, "services": 1, "checks": 2, "service.web": 2}


def test_second_service_advances_only_its_own_index(applied: Applied) -> None:
    applied(ALL)
    applied(Register("n1", service=Service("n1", "db", "db")))
    assert applied.indexes() == {"nodes": 1, "services": 2, "checks": 1, "service.web": 1}
    assert applied.store.catalog().service_index("db") == 2


def test_removed_service_reports_the_index_of_its_removal(applied: Applied) -> None:
    applied(ALL)
    applied(KvSet(b"k", b""))
    applied(Deregister("n1", "web-1"))
    catalog = applied.store.catalog()
    assert (catalog.service_index("web"), catalog.instances("web")) == (3, [])
    assert catalog.check("n1", "ttl") is None
    assert (3, b"service.web") in applied.touched
    applied(Register("n1", service=WEB))
    assert catalog.service_index("web") == 4


def test_renamed_service_is_not_listed_under_its_old_name(applied: Applied) -> None:
    applied(ALL)
    applied(Register("n1", service=WEB._replace(name="shop")))
    catalog = applied.store.catalog()
    assert [found.service.service_id for found in catalog.instances("shop")] == ["web-1"]
    assert catalog.instances("web") == []


@pytest.mark.parametrize(
    ("command", "message"),
    [
        (Register("n2", service=WEB._replace(node="n2")), "Missing node registration"),
        (
            Register("n1", checks=(TTL._replace(service_id="none"),)),
            'ServiceID "none" does not exist',
        ),
        (
            Register("n1", service=WEB._replace(service_id="w2"),
                     checks=(SERF._replace(service_id="none"),)),
            'failed inserting check: Missing service registration on node "n1"',
        ),
    ],
)  # fmt: skip
def test_rejected_registration_changes_nothing(
    applied: Applied, command: Register, message: str
) -> None:
    applied(ALL)
    before = applied.store.digest
    assert applied(command) == Refused(RefusalReason.REGISTRY, key=message.encode())
    assert applied.store.digest == before


def test_name_of_a_healthy_member_is_reserved_and_a_node_id_can_be_renamed(
    applied: Applied,
) -> None:
    applied(Register("n1", NODE._replace(node_id=ONE), checks=(SERF,)))
    rejection = applied(Register("n1", NODE._replace(node_id=TWO)))
    assert isinstance(rejection, Refused)
    assert b"is reserved by node" in rejection.key
    assert applied(Register("n1", NODE._replace(node_id=TWO), forced=True)) is True
    assert applied(Register("n2", Node(TWO, "n2", ""))) is True
    assert [node.name for node in applied.store.catalog().nodes()] == ["n2"]


def test_keep_status_preserves_status_and_output(applied: Applied) -> None:
    applied(ALL)
    applied(UpdateCheck("n1", "ttl", "ttl", "warning", "o"))
    applied(Register("n1", service=WEB, checks=(TTL._replace(name="new"),), keep_status=True))
    check = applied.store.catalog().check("n1", "ttl")
    assert check is not None
    assert (check.name, check.status, check.output) == ("new", "warning", "o")


def test_replace_checks_removes_the_other_checks_of_the_service(applied: Applied) -> None:
    applied(ALL)
    other = TTL._replace(check_id="other")
    applied(Register("n1", service=WEB, checks=(other,), replace_checks=True))
    assert [check.check_id for check in applied.store.catalog().checks()] == [
        "other",
        "serfHealth",
    ]


@pytest.mark.parametrize(
    "command",
    [
        UpdateCheck("n1", "none", "ttl", PASSING, ""),
        UpdateCheck("n1", "ttl", "http", PASSING, ""),
        UpdateCheck("n1", "serfHealth", "", PASSING, ""),
    ],
)
def test_update_requires_a_local_check_of_the_same_type(
    applied: Applied, command: UpdateCheck
) -> None:
    applied(ALL)
    assert applied(command) is False


def test_conditional_deregistration_requires_a_critical_check(applied: Applied) -> None:
    applied(ALL)
    assert applied(Deregister("n1", "web-1", if_critical="ttl")) is True
    assert applied.store.catalog().service("n1", "web-1") is not None
    applied(UpdateCheck("n1", "ttl", "ttl", CRITICAL, ""))
    applied(Deregister("n1", "web-1", if_critical="ttl"))
    assert applied.store.catalog().service("n1", "web-1") is None


# --- sessions


@pytest.mark.parametrize(
    ("command", "message"),
    [
        (session(ONE)._replace(node="n2"), "Missing node registration"),
        (session(ONE, "serfHealth", "zz"), "Missing check 'zz' registration"),
        (session(ONE, services=("zz",)), "Missing check 'zz' registration"),
        (session(ONE, "bad"), "Check 'bad' is in critical state"),
    ],
)
def test_session_requires_its_node_and_healthy_checks(
    applied: Applied, command: SessionCreate, message: str
) -> None:
    applied(ALL._replace(checks=(SERF, TTL, SERF._replace(check_id="bad", status=CRITICAL))))
    assert applied(command) == Refused(RefusalReason.REGISTRY, key=message.encode())
    assert applied.store.session(ONE) is None


def test_old_session_entry_is_not_checked_against_the_catalog(applied: Applied) -> None:
    assert applied(session(ONE, "serfHealth")._replace(checked=False)) is True


@pytest.mark.parametrize(
    "end",
    [
        Register("n1", checks=(SERF._replace(status=CRITICAL),)),
        Deregister("n1", check_id="serfHealth"),
        Deregister("n1"),
        Deregister("n1", keeps_unbound=True),
    ],
    ids=repr,
)
def test_session_is_invalidated_in_the_same_entry_as_its_check(
    applied: Applied, end: Command
) -> None:
    applied(ALL)
    applied(session(ONE, "serfHealth"))
    applied(session(TWO))
    applied(KvLock(b"k", b"v", ONE))
    applied(end)
    pair = applied.store.get(b"k")
    assert pair is not None
    assert (pair.session, pair.modify_index) == ("", 5)
    assert applied.store.session(ONE) is None
    survives = end != Deregister("n1")
    assert (applied.store.session(TWO) is not None) is survives
    assert applied.store.session_index() == 5


def test_session_is_invalidated_when_its_service_check_becomes_critical(applied: Applied) -> None:
    applied(ALL)
    applied(session(ONE, "serfHealth", services=("TTL",)))
    applied(UpdateCheck("n1", "ttl", "ttl", "warning", ""))
    assert applied.store.session(ONE) is not None
    applied(UpdateCheck("n1", "ttl", "ttl", CRITICAL, ""))
    assert applied.store.session(ONE) is None


def test_unchanged_check_update_still_notifies_listeners(applied: Applied) -> None:
    """The leader restarts the check's TTL on every update."""
    applied(ALL)
    applied.checks.clear()
    applied(UpdateCheck("n1", "ttl", "ttl", PASSING, ""))
    assert [check and check.check_id for check in applied.checks] == ["ttl"]


def test_snapshot_includes_the_catalog(applied: Applied) -> None:
    applied(ALL)
    applied(session(ONE, "serfHealth"))
    engine = MemoryEngine()
    dump = applied.store.dump()
    load(engine, dump)
    dump.close()
    loaded = Store(engine)
    assert (loaded.digest, audit(loaded)) == (applied.store.digest, [])
    assert list(engine.scan(b"", None)) == list(applied.store.engine.scan(b"", None))
    applied.store.replace(engine)
    assert applied.touched[-1] == (2, b"")
    assert applied.checks[-1] is None


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_every_catalog_change_advances_the_catalog_version(seed: int) -> None:
    """Catalog responses are cached for as long as this version is unchanged."""
    store = Store(MemoryEngine())
    known: dict[DataVersion, object] = {}
    for entry in entries(seed, 400):
        store.apply_batch([entry])
        for moment, tables in (
            (store.catalog_version, (NODES, SERVICES, CHECKS, BY_NAME, BY_SERVICE, INDEXES)),
            (store.sessions_version, (SESSIONS,)),
        ):
            found = [list(store.engine.scan(*key_range(table, b""))) for table in tables]
            assert known.setdefault(moment, found) == found
    assert len(known) > 20
