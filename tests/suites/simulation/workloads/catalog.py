"""Catalog workload: TTL checks, sessions bound to checks, and the health of cluster members.

An independent model checks these invariants against the log order and true time:

- A TTL check expires only after its TTL has passed on the leader's clock since its registration
  or last update, across leader changes (RC-61).
- A session is invalidated by the same entry that makes its check critical or removes it. A session
  cannot be created on a critical check.
- Read indexes never decrease within a process, and never exceed its applied index (RC-40).
- After faults stop, checks without updates expire, and exactly the running members are healthy.
"""

from dataclasses import dataclass

from kvnode.server.core.feature_levels import level_of
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.catalog import Deregister, Register, UpdateCheck
from kvnode.server.core.store.commands.sessions import SessionCreate, SessionDestroy
from kvnode.server.core.store.commands.txn import Txn, TxnOp, Verb
from kvnode.server.core.store.encoding.catalog import (
    CHECK_INDEX,
    CRITICAL,
    MEMBER_CHECK,
    NODE_INDEX,
    PASSING,
    SERVICE_INDEX,
    TTL_EXPIRED,
    WARNING,
    AnyRecord,
    Check,
    CheckDefinition,
    Service,
)
from kvnode.server.core.store.encoding.records import RELEASE
from kvnode.server.core.store.results import TxnOutcome, Value
from kvnode.server.core.store.store import Store
from kvnode.server.replication.replica.clocks.leader_clock import STEP_MAX_S
from tests.suites.simulation.bench import Bench, Client
from tests.suites.simulation.node import SimNode
from tests.suites.simulation.workloads.base import Workload
from tests.suites.simulation.workloads.handovers import ENDLESS_NS
from tests.support.raft.checkers import Violation

SERVICES = 3
"""Number of services, each of which may be registered on any node."""
_INDEXES = (NODE_INDEX, SERVICE_INDEX, CHECK_INDEX)
_TABLES = len(_INDEXES)


@dataclass
class _Life:
    """The state of a check since its registration or last update."""

    ttl_s: float
    safe_since: float
    """When the last committed update was sent. The TTL restarted no earlier than this."""


class Catalog(Workload):
    """Checks TTL expiry, session invalidation and catalog indexes."""

    name = "registry"
    commands = (Register, Deregister, UpdateCheck)

    def __init__(self, bench: Bench) -> None:
        super().__init__(bench)
        self._numbers = 0
        self._checks: dict[tuple[str, str], _Life] = {}
        self._requested_at: dict[str, float] = {}
        """The send time of each check update, keyed by its unique output."""
        self._sessions: dict[str, tuple[str, str]] = {}
        """The node and check that each live session is bound to, by session ID."""
        self._seen: dict[str, tuple[int, ...]] = {}
        """The catalog indexes last seen on each node."""

    # -- operations ---------------------------------------------------------------------------

    def turn(self, client: Client) -> None:
        rng, bench = client.rng, self.bench
        node = rng.choice(bench.up())
        owner = rng.choice(bench.nodes).name
        service = f"s{rng.randrange(SERVICES)}"
        kind = rng.choices(("register", "report", "drop", "session", "end"), (3, 10, 1, 4, 1))[0]
        command: Command
        match kind:
            case "register":
                command = self._registration(client, owner, service)
                if self._numbers % 2 and node.level >= level_of(_as_transaction(command)):
                    command = _as_transaction(command)
            case "report":
                status = rng.choice((PASSING, PASSING, PASSING, WARNING, CRITICAL))
                command = UpdateCheck(owner, f"c-{service}", "ttl", status, self._output())
            case "drop":
                command = Deregister(owner, service)
            case "session":
                command = self._session(owner, f"c-{service}")
            case _:
                command = SessionDestroy(rng.choice([*self._sessions, self._id()]))
        bench.write(client, node, command)

    def _registration(self, client: Client, owner: str, service: str) -> Register:
        ttl_s = client.rng.choice((0.5, 1.0, 3.0))
        check = Check(
            owner,
            f"c-{service}",
            "",
            client.rng.choice((PASSING, CRITICAL)),
            output=self._output(),
            service_id=service,
            type="ttl",
            definition=CheckDefinition(ttl_ns=int(ttl_s * 1e9)),
            is_local=True,
        )
        return Register(owner, service=Service(owner, service, service), checks=(check,))

    def _session(self, owner: str, check: str) -> SessionCreate:
        checks = (MEMBER_CHECK, check)
        return SessionCreate(
            self._id(), "", owner, 0, RELEASE, "", 0, checks, (), checked=True
        )  # fmt: skip

    def _id(self) -> str:
        self._numbers += 1
        return f"{self._numbers:08d}-0000-4000-9000-{self.bench.seed % 10**12:012d}"

    def _output(self) -> str:
        self._numbers += 1
        output = f"o{self._numbers}"
        self._requested_at[output] = self.bench.now
        return output

    # -- the log ------------------------------------------------------------------------------

    def committed(self, index: int, command: Command, value: Value) -> None:
        match command:
            case Register(checks=checks) if value is True:
                for check in checks:
                    self._reported(index, check)
            case Txn(ops=ops) if isinstance(value, TxnOutcome) and not value.errors:
                for op in ops:
                    if op.record is not None and op.record.check is not None:
                        self.bench.note("check registered in a transaction")
                        self._reported(index, op.record.check)
            case UpdateCheck(node, check_id, _, status, output) if value is True and _is_own(
                check_id
            ):
                if output.startswith(TTL_EXPIRED):
                    self._expired(index, node, check_id)
                else:
                    found = self.bench.oracle.catalog().check(node, check_id)
                    assert found is not None, "it was just updated"
                    self._reported(index, found._replace(status=status, output=output))
            case SessionCreate(session_id=session_id, node=node, node_checks=checks):
                if value is True and MEMBER_CHECK in checks and len(checks) > 1:
                    self._sessions[session_id] = node, checks[-1]
                    self.bench.note("session bound to a check")
            case _:
                pass
        if isinstance(command, (Register, Txn, Deregister, UpdateCheck, SessionDestroy)):
            self._look_at_sessions(index, command)

    def _reported(self, index: int, check: Check) -> None:
        if check.check_id == MEMBER_CHECK:
            if check.status == CRITICAL:
                self.bench.note("member called dead")
            return
        if not _is_own(check.check_id):
            return
        requested_at = self._requested_at.get(check.output)
        if requested_at is None:
            raise Violation(f"{index}: {check} has an output that no client sent")
        ttl_s = check.definition.ttl_ns / 1e9
        before = self._checks.get((check.node, check.check_id))
        since = requested_at if before is None else max(requested_at, before.safe_since)
        self._checks[check.node, check.check_id] = _Life(ttl_s, since)

    def _expired(self, index: int, node: str, check_id: str) -> None:
        life = self._checks[node, check_id]
        bench = self.bench
        passed = (bench.now - life.safe_since) * bench.clock_rate_max
        passed += bench.steps_since(life.safe_since) * STEP_MAX_S
        bench.note("check expired")
        if passed < life.ttl_s - 2 * bench.swarm.tick_s:
            raise Violation(f"{index}: {check_id} on {node} expired too early: {life}")

    def _look_at_sessions(self, index: int, command: Command) -> None:
        catalog = self.bench.oracle.catalog()
        for session_id, (node, check_id) in list(self._sessions.items()):
            alive = self.bench.oracle.session(session_id) is not None
            checks = [catalog.check(node, name) for name in (MEMBER_CHECK, check_id)]
            sound = all(check is not None and check.status != CRITICAL for check in checks)
            doomed = isinstance(command, SessionDestroy) and command.session_id == session_id
            if alive and not sound:
                raise Violation(f"{index}: {session_id} outlived its check")
            if not alive:
                del self._sessions[session_id]
                if sound and not doomed:
                    raise Violation(f"{index}: {session_id} was invalidated with healthy checks")
                self.bench.note("session ended with its check")

    # -- the nodes ----------------------------------------------------------------------------

    def started(self, node: SimNode) -> None:
        # A restart may lose applied state that was not synced.
        self._seen.pop(node.name, None)

    def applied(self, node: SimNode) -> None:
        assert node.replica is not None, "it has just applied something"
        store = node.replica.store
        catalog = store.catalog()
        seen = tuple(catalog.index(name) for name in _INDEXES)
        before = self._seen.get(node.name, (0,) * _TABLES)
        if any(new < old for new, old in zip(seen, before, strict=True)):
            raise Violation(f"{node.name}: the catalog indexes decreased from {before} to {seen}")
        if max(seen) > store.applied_index:
            raise Violation(f"{node.name}: {seen} is ahead of {store.applied_index}")
        self._seen[node.name] = seen

    # -- the end ------------------------------------------------------------------------------

    def missing(self) -> str | None:
        up = {node.name for node in self.bench.up()}
        for check in self.bench.oracle.catalog().checks():
            wanted = PASSING if check.node in up else CRITICAL
            is_server = any(node.name == check.node for node in self.bench.nodes)
            if check.check_id == MEMBER_CHECK and is_server and check.status != wanted:
                return f"{check.node} as {wanted}"
            if 0 < check.definition.ttl_ns < ENDLESS_NS and check.status != CRITICAL:
                return f"the expiry of {check.check_id} on {check.node}"
        return None

    def finish(self, store: Store) -> None:
        found = {session.session_id for session in store.sessions()}
        lost = [session_id for session_id in self._sessions if session_id not in found]
        if lost:
            raise Violation(f"sessions {lost} are missing")


def _is_own(check_id: str) -> bool:
    """Return whether a check belongs to this workload."""
    return check_id.startswith("c-")


def _as_transaction(command: Register) -> Txn:
    """Return a transaction that is equivalent to the registration."""
    assert command.service is not None
    records = map(AnyRecord.of, (command.service, *command.checks))
    return Txn(tuple([TxnOp(Verb.SET, b"", record=record) for record in records]), 10_000)
