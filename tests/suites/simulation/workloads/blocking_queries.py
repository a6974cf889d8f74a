"""Workload of HTTP blocking queries on keys and prefixes, across nodes (RC-64, RC-65).

The real HTTP handlers run on the simulated clock. Each watcher repeats its query with the last index,
on the same or another node. The index is never 0. It decreases only for a list whose tombstones were
reaped, and the client then resets it as Consul clients do. A response contains nothing newer than its
index, and never changes without a new index. After faults stop, every watcher must see the final state,
and a few final changes must wake all affected watchers.

Each response is also recorded as a read in the history of the keys workload, which must be linearizable.
"""

import json
from base64 import b64decode
from dataclasses import dataclass, field
from functools import partial

from kvnode.errors import KvnodeError
from kvnode.server.api.http.admission import AdmissionControl
from kvnode.server.api.http.blocking import BlockingQueryManager
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.api.http.listing.list_builder import ListBuilder
from kvnode.server.api.http.messages import Response, header_pairs
from kvnode.server.api.http.runner import Runner
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.kv import KvDelete, KvDeleteTree, KvSet, ReapTombstones
from kvnode.server.core.store.results import Result, Value
from kvnode.server.core.store.store import Store
from kvnode.server.replication.ports import Done
from kvnode.server.replication.replica.replica import Replica
from tests.suites.simulation.bench import Bench, Client, GaveUp
from tests.suites.simulation.node import SimNode
from tests.suites.simulation.workloads.base import Workload
from tests.suites.simulation.workloads.keys import Call, key_names
from tests.support.clock import derive
from tests.support.http.kv_requests import parse_kv
from tests.support.raft.checkers import Violation
from tests.support.store.reads import list_pairs

SETTINGS = HttpSettings(node_name="sim", list_budget_s=1e9)
"""Build each list in one iteration, so that wall-clock time cannot affect the run."""
_PATHS = (
    b"/v1/kv/k/0",
    b"/v1/kv/k/?recurse",
    b"/v1/kv/?recurse",
    b"/v1/kv/l/?recurse",
    b"/v1/kv/w/a",
    b"/v1/kv/w/?recurse",
)
_CHANGES = ("set a", "delete a", "set b", "delete tree")
"""Final changes to keys that only this workload writes. In this order, none is a no-op."""
WAKE_S = 1.5
"""Without faults, watchers must be notified within this time after their node applies a change. It is
shorter than most wait times.
"""
CATCH_UP_S = 5.0
"""Without faults, every node must apply a change within this time of its commit. 0.1 s is typical."""

State = dict[str, tuple[str, int]]
"""Maps each key to its value and ModifyIndex."""


@dataclass
class _Watcher:
    """A client that watches one path."""

    path: bytes
    client: Client = field(repr=False)
    index: int = 0
    state: State | None = field(default=None)
    answers: int = 0
    at: SimNode | None = field(default=None, repr=False)
    life: int = 0
    """Identifies the node's process that holds the query."""

    @property
    def process(self) -> tuple[str, int]:
        """The node name and process number that the query was sent to."""
        return (self.at.name if self.at is not None else "", self.life)

    @property
    def waits(self) -> bool:
        """Whether that process is still running. The client may notice its exit late."""
        return self.at is not None and self.at.is_up and self.at.life == self.life


class BlockingQueries(Workload):
    """Checks the indexes and wake-ups of blocking queries."""

    name = "blocking queries"
    commands = (ReapTombstones,)
    weights = (0.0, 0.0, 0.5)

    def __init__(self, bench: Bench) -> None:
        super().__init__(bench)
        self._runners: dict[tuple[str, int], Runner] = {}
        self._admission_controls: dict[tuple[str, int], AdmissionControl] = {}
        self._watchers: list[_Watcher] = []
        self._reaped = False
        """Whether tombstones have been reaped."""
        self._values = 0
        self._poke = 0
        """Position of the next final change."""
        self._poked: int | None = None
        """Index of the latest final change, until all affected watchers have seen it."""
        self._poked_at = 0.0
        self._arrived: dict[tuple[str, int], float] = {}
        """The time at which each process was first seen to have applied that change."""
        self._poking = False
        self._poker = Client("poker", self.rng, lambda: None, 0.1)

    def begin(self) -> None:
        for number in range(self.rng.choice((1, 3, 6))):
            watcher = _Watcher(self.rng.choice(_PATHS), None)  # type: ignore[arg-type]
            again = partial(self._watch, watcher)
            rng = derive(self.bench.seed, f"watcher/{number}")
            watcher.client = Client(f"w{number}", rng, again, 0.002)
            self._watchers.append(watcher)
            self.bench.later(0.2, again)

    def turn(self, client: Client) -> None:
        """Query a watched path once, or change a key that only this workload writes."""
        node = client.rng.choice(self.bench.up())
        if client.rng.random() < 0.5:
            command = self._change(client.rng.choice(_CHANGES))
            self.bench.write(client, node, command, lambda _result, _error: None)
        else:
            # A short wait can end before a lagging node has caught up.
            watcher = client.rng.choice(self._watchers)
            index = client.rng.choice((0, 1, watcher.index, watcher.index))
            target = _blocking(watcher.path, index, b"1ms")
            self._get(client, node, target, lambda _response, _error: None)

    def _change(self, what: str) -> Command:
        self._values += 1
        match what:
            case "set a":
                return KvSet(b"w/a", b"%d" % self._values)
            case "delete a":
                return KvDelete(b"w/a")
            case "set b":
                return KvSet(b"w/b", b"%d" % self._values)
            case _:
                return KvDeleteTree(b"w/")

    def started(self, node: SimNode) -> None:
        assert node.clock is not None
        assert node.replica is not None
        admission_control = AdmissionControl(
            connections_max=100, requests_max=1000, bytes_max=1 << 20
        )
        rng = derive(self.bench.seed, f"jitter/{node.name}/{node.life}")
        one_per_iteration = derive(self.bench.seed, f"turns/{node.name}/{node.life}").random() < 0.5
        budget_s = 0.0 if one_per_iteration else 1e9  # Keep wall-clock time out of the run.
        lists = ListBuilder(SETTINGS, node.clock)
        blocking = BlockingQueryManager(
            node.replica, admission_control, lists, node.clock, rng, budget_s
        )
        self._runners[node.name, node.life] = Runner(node.replica, lists, blocking, SETTINGS)
        self._admission_controls[node.name, node.life] = admission_control

    # -- requests -----------------------------------------------------------------------------

    def _watch(self, watcher: _Watcher) -> None:
        up = self.bench.up()
        if not up:
            self.bench.later(0.2, watcher.client.again)
            return
        rng = watcher.client.rng
        target = _blocking(watcher.path, watcher.index, rng.choice((b"200ms", b"1s", b"4s")))
        node = rng.choice(up)
        watcher.at, watcher.life = node, node.life
        self._get(watcher.client, node, target, partial(self._on_response, watcher))
        if self._poked is not None and rng.random() < 0.5:
            # Let the next final change race with this query, which finds gaps between reading and parking.
            self._check_wake_ups()
            self._make_next_change()

    def _get(
        self, client: Client, node: SimNode, target: bytes, on_response: Done[Response]
    ) -> None:
        life = (node.name, node.life)
        path, _, query = target.partition(b"?")
        operation = parse_kv("GET", path, query, b"", SETTINGS)
        if isinstance(operation, Response):
            raise TypeError(f"{target!r} was rejected: {operation}")

        def send(_replica: Replica, done: Done[Response]) -> None:
            admission_control = self._admission_controls[life]
            admission_control.enter()

            def respond(response: Response) -> None:
                admission_control.leave()
                done(response, None)

            self._runners[life].start(operation, respond)

        prefix = path.removeprefix(b"/v1/kv/").decode()
        keys = [key for key in key_names(self.bench) if key.startswith(prefix)]
        call = Call(self.bench, client, "read", keys if b"recurse" in query else keys[:1])

        def record(response: Response | None, error: KvnodeError | None) -> None:
            if response is None or response.status == 500:
                call.read(None, error or GaveUp("the query failed"))
            else:
                call.read(_state(response), None)
            on_response(response, error)

        self.bench.request(client, node, f"GET {target.decode()}", send, record, timeout_s=8.0)

    def _on_response(
        self, watcher: _Watcher, response: Response | None, error: KvnodeError | None
    ) -> None:
        if self.bench.winding_down:
            # Watchers continue after other clients stop, because background work may still change keys.
            self.bench.later(watcher.client.think_s, self._watch, watcher)
        if response is None or response.status == 500:
            assert response is not None or isinstance(error, GaveUp)
            return
        headers = dict(header_pairs(response.head))
        index = int(headers["X-Consul-Index"])
        state = _state(response)
        if watcher.index > index > 0 and watcher.path.endswith(b"recurse") and self._reaped:
            self.bench.note("watcher began anew")
            watcher.index, watcher.state = 0, None
            return
        if index < max(1, watcher.index):
            raise Violation(f"{watcher.client.name}: index {index} after {watcher.index}")
        newest = max((modify for _, modify in state.values()), default=0)
        if newest > index:
            raise Violation(f"{watcher.client.name}: index {index} with a change at {newest}")
        if index == watcher.index and watcher.state not in (None, state) and not self._reaped:
            raise Violation(
                f"{watcher.client.name}: {watcher.path!r} changed from {watcher.state} to {state}, "
                f"but the index stayed at {index}"
            )
        watcher.answers += index > watcher.index
        watcher.index, watcher.state = index, state
        self.bench.note("watcher woken" if watcher.answers else "watcher timed out")

    def committed(self, index: int, command: Command, value: Value) -> None:
        if isinstance(command, ReapTombstones) and value:
            self._reaped = True

    # -- the end ------------------------------------------------------------------------------

    def missing(self) -> str | None:
        if self._poked is not None:
            self._check_wake_ups()
        else:
            self._make_next_change()
        if behind := self._behind():
            return f"{behind[0].client.name} has not seen the last state of {behind[0].path!r}"
        return "the last changes" if self._poke < len(_CHANGES) else None

    def _behind(self) -> list[_Watcher]:
        return [w for w in self._watchers if w.state != _wanted(self.bench.oracle, w.path)]

    def _check_wake_ups(self) -> None:
        if self._poked is not None:
            self._note_arrivals(self._poked)
            concerned = [w for w in self._watchers if w.waits and _concerns(self._poke, w)]
            asleep = [w for w in concerned if w.index < self._poked]
            for watcher in asleep:
                arrived = self._arrived.get(watcher.process)
                change = f"{_CHANGES[self._poke]} at {self._poked}"
                if arrived is not None and self.bench.now > arrived + WAKE_S:
                    raise Violation(f"{watcher} was not woken by {change}")
                if arrived is None and self.bench.now > self._poked_at + CATCH_UP_S:
                    raise Violation(f"{watcher.process} has not applied {change}")
            if not asleep:
                self._poked, self._poke = None, self._poke + 1
                self.bench.note("watchers poked")

    def _make_next_change(self) -> None:
        is_idle = self._poked is None and not self._poking and not self._behind()
        if is_idle and self._poke < len(_CHANGES) and self.bench.up():
            self._poking = True
            node = self.rng.choice(self.bench.up())
            change = self._change(_CHANGES[self._poke])
            self.bench.write(self._poker, node, change, self._has_poked)

    def _has_poked(self, result: Result | None, _error: KvnodeError | None) -> None:
        self._poking = False
        if result is not None:
            self._poked, self._poked_at = result.index, self.bench.now
            self._arrived.clear()

    def _note_arrivals(self, index: int) -> None:
        for node in self.bench.up():
            if node.replica is not None and node.replica.store.applied_index >= index:
                self._arrived.setdefault((node.name, node.life), self.bench.now)


def _blocking(path: bytes, index: int, wait: bytes) -> bytes:
    """Add the parameters of a blocking query to a path."""
    return path + (b"&" if b"?" in path else b"?") + b"index=%d&wait=%b" % (index, wait)


def _concerns(poke: int, watcher: _Watcher) -> bool:
    """Return whether a final change must wake the watcher."""
    if watcher.path.endswith(b"w/a"):
        return poke < 2
    return watcher.path in {b"/v1/kv/?recurse", b"/v1/kv/w/?recurse"}


def _state(response: Response) -> State:
    if response.status == 404:
        return {}
    return {
        item["Key"]: (b64decode(item["Value"] or "").decode(), item["ModifyIndex"])
        for item in json.loads(response.body)
    }


def _wanted(store: Store, path: bytes) -> State:
    key, _, query = path.removeprefix(b"/v1/kv/").partition(b"?")
    pairs = list_pairs(store, key) if query else [store.get(key)]
    return {p.key.decode(): (p.value.decode(), p.modify_index) for p in pairs if p is not None}
