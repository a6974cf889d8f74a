"""Session and lock workload: create, renew, destroy, expire, acquire and release.

An independent model checks these invariants against the log order and true time:

- A session expires only after twice its TTL has passed on the leader's clock since its creation
  or last renewal, across leader changes (RC-61). It may also be invalidated if its node was ever
  not a member during the session, even if the node has rejoined.
- A successful renewal means that the session was alive at some time after the request was sent.
- A lock has at most one holder at each index. Ending a session releases or deletes its keys.
- No key is locked during its lock-delay, across leader changes, restarts and snapshots (RC-62).
- After faults stop, sessions that are not renewed expire.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from kvnode.errors import KvnodeError
from kvnode.server.core.raft.types import Membership, NodeId
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.sessions import (
    KvLock,
    KvUnlock,
    ReapLockDelays,
    SessionCreate,
    SessionDestroy,
)
from kvnode.server.core.store.encoding.records import DELETE, RELEASE, Session
from kvnode.server.core.store.results import Result, Value
from kvnode.server.core.store.store import Store
from kvnode.server.replication.ports import Done
from kvnode.server.replication.replica.clocks.leader_clock import STEP_MAX_S
from kvnode.server.replication.replica.clocks.session_timers import FACTOR, NODE_CHECK
from kvnode.server.replication.replica.replica import Replica
from tests.suites.simulation.bench import Bench, Client
from tests.suites.simulation.node import SimNode
from tests.suites.simulation.workloads.base import Workload
from tests.support.raft.checkers import Violation

LOCKS = 3
ALIVE_MAX = 6
"""Limit on concurrent sessions, low enough that they compete for locks."""


@dataclass
class _Life:
    """The model of one session, from its commit onward."""

    session_id: str
    ttl_s: float
    delay_s: float
    behavior: int
    node: str
    checked: bool
    """Whether the session is bound to its node's membership."""
    orphaned: bool
    """Whether the session is bound to a node that was at some point not a member."""
    safe_since: float
    """The earliest possible start of the current TTL: the commit, or the send time of a successful
    renewal.
    """
    ended: float | None = None
    doomed: bool = False
    """Whether a client has requested its destruction."""
    earlier: list[float] = field(default_factory=list, repr=False)
    """Earlier values of ``safe_since``, and the send times of other successful renewals."""


class Sessions(Workload):
    """Checks session expiry, mutual exclusion and lock-delays."""

    name = "sessions"
    commands = (SessionCreate, SessionDestroy, KvLock, KvUnlock, ReapLockDelays)

    def __init__(self, bench: Bench) -> None:
        super().__init__(bench)
        self._numbers = 0
        self._values = 0
        self._lives: dict[str, _Life] = {}
        self._holders: dict[bytes, str] = {}
        self._delays: dict[bytes, tuple[int, float, float]] = {}
        """The index, true start time and duration of each key's latest lock-delay. It is removed when
        the key is locked again or the delay is cleared.
        """
        self._leader_since: dict[tuple[NodeId, int], float] = {}
        """When a node was first seen to lead a term."""
        self._keys = [b"l/%d" % number for number in range(LOCKS)]

    # -- operations ---------------------------------------------------------------------------

    def turn(self, client: Client) -> None:
        rng = client.rng
        alive = [life for life in self._lives.values() if life.ended is None]
        if not alive or (len(alive) < ALIVE_MAX and rng.random() < 0.1):
            self._create(client)
            return
        node = rng.choice(self.bench.up())
        # Sometimes use a session that ended long ago, which must stay invalid.
        life = rng.choice(alive) if rng.random() < 0.95 else rng.choice(list(self._lives.values()))
        key = rng.choice(self._keys)
        self._values += 1
        value = b"h%d" % self._values
        kind = rng.choices(("acquire", "release", "renew", "destroy"), (6, 3, 3, 1))[0]
        match kind:
            case "acquire":
                self.bench.write(client, node, KvLock(key, value, life.session_id))
            case "release":
                holder = self._holders.get(key, life.session_id)
                self.bench.write(client, node, KvUnlock(key, value, holder))
            case "renew":
                self._renew(client, node, life)
            case _:
                life.doomed = True
                self.bench.write(client, node, SessionDestroy(life.session_id))

    def _create(self, client: Client) -> None:
        rng, bench = client.rng, self.bench
        self._numbers += 1
        session_id = f"{self._numbers:08d}-0000-4000-8000-{bench.seed % 10**12:012d}"
        ttl_s = rng.choice((0.0, 1.0, 2.0, 4.0))
        command = SessionCreate(
            session_id,
            "",
            rng.choice(bench.nodes).name,
            int(rng.choice((0.0, 0.3, 1.0, 3.0)) * 1e9),
            rng.choice((RELEASE, DELETE)),
            f"{ttl_s}s" if ttl_s else "",
            int(ttl_s * 1e9),
            rng.choice(((), (NODE_CHECK,))),
            (),
        )
        kept = partial(self._keep, ttl_s, session_id, rng.choice((0, 2, 8)))

        def created(result: Result | None, _error: KvnodeError | None) -> None:
            if result is not None and ttl_s:
                bench.later(ttl_s / 2, kept)

        bench.write(client, rng.choice(bench.up()), command, created)

    def _keep(self, ttl_s: float, session_id: str, times: int) -> None:
        """Renew a session a few times, well before each deadline."""
        up = self.bench.up()
        if not times or not up or self.bench.winding_down:
            return
        again: Callable[[], None] = partial(self._keep, ttl_s, session_id, times - 1)
        owner = Client(f"keeper of {session_id[:8]}", self.rng, again, ttl_s / 2)
        self._renew(owner, self.rng.choice(up), self._lives[session_id])

    def _renew(self, client: Client, node: SimNode, life: _Life) -> None:
        bench = self.bench
        called = bench.now

        def send(replica: Replica, done: Done[Session]) -> None:
            replica.renew_session(life.session_id, done)

        def on_response(session: Session | None, error: KvnodeError | None) -> None:
            if error is not None:
                return
            if session is not None:
                if life.ended is not None and life.ended < called:
                    raise Violation(f"{life} was renewed at {called}")
                life.earlier.append(min(life.safe_since, called))
                life.safe_since = max(life.safe_since, called)
                bench.note("session renewed")
            elif life.ended is None and not self._may_end(life, bench.now):
                raise Violation(f"{life} is alive, but a renewal at {bench.now} did not find it")

        bench.request(client, node, f"renew {life.session_id[:8]}", send, on_response)

    # -- time ---------------------------------------------------------------------------------

    def _may_end(self, life: _Life, now: float) -> bool:
        """Return whether the session may legitimately be ending."""
        return life.doomed or life.checked or self._is_over(life, life.safe_since, now)

    def _is_over(self, life: _Life, since: float, now: float) -> bool:
        """Return whether twice the TTL can have passed on some clock, within timer granularity."""
        if not life.ttl_s:
            return False
        bench = self.bench
        most = (now - since) * bench.clock_rate_max + bench.steps_since(since) * STEP_MAX_S
        slack = STEP_MAX_S + 2 * bench.swarm.tick_s
        return most >= max(life.ttl_s, FACTOR * life.ttl_s - slack)

    def event(self, node: SimNode, what: str, fields: dict[str, Any]) -> None:
        assert node.replica is not None or what != "session_expired"
        if what == "became_leader":
            assert node.replica is not None
            leader = (node.replica.raft.id, node.replica.raft.term)
            self._leader_since.setdefault(leader, self.bench.now)
        elif what == "session_expired":
            assert node.replica is not None
            life = self._lives.get(fields["session"])
            if life is None or life.ended is not None:
                return
            if life.orphaned:
                self.bench.note("session ended with its node")
                return
            raft = node.replica.raft
            elected = self._leader_since.get((raft.id, raft.term), 0.0)
            self.bench.note("session expired")
            # A deposed leader cannot commit the expiry of a session that its successor has renewed.
            later = [began for (_, term), began in self._leader_since.items() if term > raft.term]
            replaced = min(later, default=float("inf"))
            known = [since for since in (*life.earlier, life.safe_since) if since < replaced]
            if not self._is_over(life, max([elected, *known]), self.bench.now):
                raise Violation(f"{node.name}, leader since {elected}, expires {life} too early")

    # -- the log ------------------------------------------------------------------------------

    def committed(self, index: int, command: Command, value: Value) -> None:
        if self.bench.oracle.session_index() == index and not isinstance(command, SessionCreate):
            # The session may have been ended directly or through its node or checks.
            for life in self._lives.values():
                if life.ended is None and self.bench.oracle.session(life.session_id) is None:
                    self._ended(index, life)
        match command:
            case SessionCreate():
                self._began(command)
            case KvLock():
                self._locked(index, command, value)
            case KvUnlock(key, _, session):
                held = self._holders.get(key) == session
                if value is not held:
                    raise Violation(f"{index}: {command} gave {value}, held: {held}")
                if held:
                    del self._holders[key]
            case ReapLockDelays(upto):
                for key in [key for key, delay in self._delays.items() if delay[0] <= upto]:
                    self._delay_over(index, command, key)
            case _:
                pass

    def members_changed(self, membership: Membership) -> None:
        for life in self._lives.values():
            if life.checked and life.ended is None and membership.by_name(life.node) is None:
                life.orphaned = True

    def _began(self, command: SessionCreate) -> None:
        if _is_own(command.session_id) and command.session_id not in self._lives:
            checked = NODE_CHECK in command.node_checks
            membership = self.bench.invariants.membership
            assert membership is not None, "a leader has committed a membership"
            self._lives[command.session_id] = _Life(
                command.session_id,
                command.ttl_ns / 1e9,
                command.lock_delay_ns / 1e9,
                command.behavior,
                command.node,
                checked,
                checked and membership.by_name(command.node) is None,
                self.bench.now,
            )

    def _ended(self, index: int, life: _Life) -> None:
        now = self.bench.now
        life.ended = now
        if not self._may_end(life, now):
            raise Violation(f"{index}: {life} was invalidated without cause")
        for key in [key for key, holder in self._holders.items() if holder == life.session_id]:
            del self._holders[key]
            if life.delay_s:
                self._delays[key] = (index, now, life.delay_s)
            pair = self.bench.oracle.get(key)
            if (pair is None) != (life.behavior == DELETE) or (pair is not None and pair.session):
                raise Violation(f"{index}: the end of {life} left {pair}")

    def _locked(self, index: int, command: KvLock, value: Value) -> None:
        key, session = command.key, command.session
        life = self._lives.get(session)
        holder = self._holders.get(key)
        if life is None or life.ended is not None:
            expected: bool | None = None
        elif holder is not None:
            expected = holder == session
        else:
            expected = self._delays.get(key, (0, 0.0, 0.0))[0] <= command.as_of
        if value is not expected:
            raise Violation(
                f"{index}: {command} gave {value}, expected {expected}, held by {holder}"
            )
        if not value or holder is not None:
            return
        self._holders[key] = session
        self.bench.note("lock taken")
        if key in self._delays:
            self._delay_over(index, command, key)

    def _delay_over(self, index: int, command: Command, key: bytes) -> None:
        """Check that the lock-delay can have elapsed on some clock when a command ends it."""
        _, ended, delay_s = self._delays.pop(key)
        passed = (self.bench.now - ended) * self.bench.clock_rate_max
        if passed < delay_s and not self.bench.steps_since(ended):
            raise Violation(f"{index}: {command} in a lock-delay of {delay_s} s begun at {ended}")

    # -- the end ------------------------------------------------------------------------------

    def missing(self) -> str | None:
        for life in self._lives.values():
            if life.ttl_s and life.ended is None:
                return f"the end of session {life.session_id}"
        return None

    def finish(self, store: Store) -> None:
        alive = [life.session_id for life in self._lives.values() if life.ended is None]
        found = [found.session_id for found in store.sessions() if _is_own(found.session_id)]
        if sorted(alive) != found:
            raise Violation(f"sessions {found}, expected {alive}")
        for key in self._keys:
            pair = store.get(key)
            if (pair.session if pair is not None else "") != self._holders.get(key, ""):
                raise Violation(f"{pair} should be held by {self._holders.get(key)}")


def _is_own(session_id: str) -> bool:
    """Return whether this workload created the session."""
    return session_id[14:23] == "4000-8000"
