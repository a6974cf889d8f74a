"""Heartbeat workload: TTL checks whose updates mostly change nothing, and need no log entry (RC-61).

- An acknowledged heartbeat was true, and authorized, at some index between its request and its response.
- No expiry follows an acknowledged heartbeat within its TTL, across leader changes and versions.
- A committed command changes only the checks that it declares, including those of other workloads.
"""

from bisect import bisect_right
from collections import defaultdict
from functools import partial
from typing import NamedTuple

from kvnode.errors import KvnodeError
from kvnode.server.core.features import Feature
from kvnode.server.core.store.commands.acl import Permitted, read_acl_index
from kvnode.server.core.store.commands.base import DECLARATIONS, Command, unwrap
from kvnode.server.core.store.commands.catalog import Deregister, Register, UpdateCheck
from kvnode.server.core.store.commands.check_names import names_of
from kvnode.server.core.store.encoding.catalog import (
    CHECK_INDEX,
    CLUSTER_NODE,
    CRITICAL,
    PASSING,
    TTL_EXPIRED,
    WARNING,
    Check,
    CheckDefinition,
    Service,
)
from kvnode.server.core.store.results import Result, Value
from kvnode.server.replication.ports import Done
from kvnode.server.replication.replica.clocks.leader_clock import STEP_MAX_S
from kvnode.server.replication.replica.replica import Replica
from tests.suites.simulation.bench import Bench, Client
from tests.suites.simulation.node import SimNode
from tests.suites.simulation.workloads.base import Workload
from tests.support.raft.checkers import Violation

SERVICE = "beating"
CHECK = "beat"
TTL_S = 1.0

CheckKey = tuple[str, str]
"""The node and the ID of a check."""


class _Sent(NamedTuple):
    """A heartbeat, and the committed state when it was sent."""

    command: Command
    at: float
    committed_index: int
    acl_index: int


class Heartbeats(Workload):
    """Checks the heartbeats that are acknowledged with or without a log entry."""

    name = "heartbeats"

    def __init__(self, bench: Bench) -> None:
        super().__init__(bench)
        self._checks: dict[CheckKey, Check] = {}
        """All committed checks."""
        self._check_index = 0
        self._history: defaultdict[str, list[tuple[int, str | None]]] = defaultdict(list)
        """For each owner, the index of each change to its check, and the status that clients reported."""
        self._written: set[int] = set()
        """The indexes of the committed heartbeats."""
        self._acknowledged: defaultdict[str, list[tuple[int, float]]] = defaultdict(list)
        """For each owner, the index and the send time of each acknowledged heartbeat."""
        self._expiries: defaultdict[str, list[tuple[int, float]]] = defaultdict(list)
        """For each owner, the index and the commit time of each expiry."""

    def turn(self, client: Client) -> None:
        rng, bench = client.rng, self.bench
        node, owner = rng.choice(bench.up()), bench.nodes[0].name
        if rng.random() < 0.3 and self._allows(node, Feature.CLUSTER_NODE):
            owner = CLUSTER_NODE
        stored = self._checks.get((owner, CHECK))
        kind = rng.choices(("repeat", "change", "register", "drop"), (30, 6, 1, 1))[0]
        if kind == "drop":
            bench.write(client, node, Deregister(owner, SERVICE))
        elif kind == "register" or stored is None:
            bench.write(client, node, _registration(owner, rng.choice((PASSING, WARNING))))
        elif kind == "change":
            self._send(client, node, owner, rng.choice((PASSING, WARNING, CRITICAL)))
        else:
            self._send(client, node, owner, PASSING)

    def _allows(self, node: SimNode, feature: Feature) -> bool:
        return min(node.level, self.bench.oracle.level()) >= feature.level

    def _send(self, client: Client, node: SimNode, owner: str, status: str) -> None:
        oracle = self.bench.oracle
        command: Command = UpdateCheck(owner, CHECK, "ttl", status, "")
        if client.rng.random() < 0.5 and self._allows(node, Feature.ACLS):
            assert node.replica is not None
            command = Permitted(read_acl_index(node.replica.store.engine.get), command)
        sent = _Sent(command, self.bench.now, oracle.data_index, read_acl_index(oracle.engine.get))

        def send(replica: Replica, done: Done[Result]) -> None:
            replica.write(command, done)

        self.bench.request(client, node, repr(command), send, partial(self._on_response, sent))

    def _on_response(self, sent: _Sent, result: Result | None, _error: KvnodeError | None) -> None:
        if result is not None and result.value is True:
            # The oracle learns of a commit after the event in which the leader responds.
            self.bench.later(0.0, self._check_acknowledged, sent, result.index)

    def _check_acknowledged(self, sent: _Sent, index: int) -> None:
        update = unwrap(sent.command)
        assert isinstance(update, UpdateCheck)
        if index > self.bench.oracle.data_index:
            raise Violation(f"{sent} returned the uncommitted index {index}")
        if index <= sent.committed_index or index not in self._written:
            self.bench.note("heartbeat without an entry")
        index = max(index, sent.committed_index)
        history = self._history[update.node]
        known = history[: bisect_right(history, index, key=lambda change: change[0])]
        if not known or known[-1][1] != update.status:
            raise Violation(f"{sent} was acknowledged, but the check was {known[-1:]} at {index}")
        if isinstance(sent.command, Permitted) and sent.command.as_of < sent.acl_index:
            raise Violation(f"{sent} was acknowledged with an outdated authorization")
        self._acknowledged[update.node].append((index, sent.at))
        for expiry in self._expiries[update.node]:
            self._check_expiry((index, sent.at), expiry)

    def _check_expiry(self, heartbeat: tuple[int, float], expiry: tuple[int, float]) -> None:
        bench, sent_at = self.bench, heartbeat[1]
        passed = (expiry[1] - sent_at) * bench.clock_rate_max
        if expiry[0] <= heartbeat[0] or passed >= TTL_S:
            return
        if passed + bench.steps_since(sent_at) * STEP_MAX_S < TTL_S:
            raise Violation(f"the expiry {expiry} came too soon after the heartbeat {heartbeat}")

    # -- the log ------------------------------------------------------------------------------

    def committed(self, index: int, command: Command, value: Value) -> None:
        inner = unwrap(command)
        self._follow_checks(index, inner)
        if not isinstance(inner, UpdateCheck) or inner.check_id != CHECK or value is not True:
            return
        if inner.output.startswith(TTL_EXPIRED):
            self.bench.note("heartbeats ended")
            self._expiries[inner.node].append((index, self.bench.now))
            for heartbeat in self._acknowledged[inner.node]:
                self._check_expiry(heartbeat, (index, self.bench.now))
        else:
            self._written.add(index)

    def _follow_checks(self, index: int, command: Command) -> None:
        catalog = self.bench.oracle.catalog()
        if catalog.index(CHECK_INDEX) == self._check_index:
            return
        self._check_index = catalog.index(CHECK_INDEX)
        before = self._checks
        self._checks = {(check.node, check.check_id): check for check in catalog.checks()}
        touches = DECLARATIONS[type(command)].touches_checks
        declared = set(touches(command)) if touches else set()
        for key in sorted(before.keys() | self._checks.keys()):
            old, new = before.get(key), self._checks.get(key)
            if old == new:
                continue
            if old is not None and declared.isdisjoint(names_of(old)):
                raise Violation(f"{index}: {command} changed {old}, which it does not declare")
            if key[1] == CHECK:
                status = new.status if new is not None and not new.output else None
                self._history[key[0]].append((index, status))
                if old is not None and not old.output:
                    self.bench.later(0.0, self._repeat_to_deposed_leaders, old)

    def _repeat_to_deposed_leaders(self, outdated: Check) -> None:
        """Send a check's previous status to each leader that may not know of the change."""
        for node in self.bench.up():
            assert node.replica is not None
            is_outdated = node.replica.raft.term < self.bench.invariants.newest_term
            if is_outdated and node.replica.is_leader and not self.bench.winding_down:
                client = Client(f"late client of {node.name}", self.rng, lambda: None, 0.0)
                self._send(client, node, outdated.node, outdated.status)

    def missing(self) -> str | None:
        alive = [key for key, check in self._checks.items() if key[1] == CHECK and not check.output]
        return f"the expiry of {alive}" if alive else None


def _registration(owner: str, status: str) -> Register:
    definition = CheckDefinition(ttl_ns=int(TTL_S * 1e9))
    check = Check(
        owner,
        CHECK,
        "",
        status,
        service_id=SERVICE,
        type="ttl",
        definition=definition,
        is_local=True,
    )
    return Register(owner, service=Service(owner, SERVICE, SERVICE), checks=(check,))
