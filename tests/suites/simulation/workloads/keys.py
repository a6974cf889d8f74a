"""Key-value workload: set, compare-and-set, delete, recursive delete, read and list.

The history of each key must be linearizable. The index of linearizable reads must never decrease, and
the final state must include every acknowledged write.
"""

from kvnode.errors import KvnodeError
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.kv import KvDelete, KvDeleteTree, KvSet
from kvnode.server.core.store.results import Result
from kvnode.server.core.store.store import Store
from tests.suites.simulation.bench import Bench, Client
from tests.suites.simulation.node import SimNode, is_retryable
from tests.suites.simulation.workloads.base import Workload
from tests.support.linearizability.linearizability import Verdict, check
from tests.support.linearizability.operations import Kind, Pending
from tests.support.raft.checkers import Violation
from tests.support.store.reads import list_pairs

PREFIX = b"k/"
_KINDS = ("set", "cas", "read", "list", "delete", "tree")
_WEIGHTS = (8, 4, 8, 1, 2, 0.2)

Found = dict[str, tuple[str, int]]
"""Maps each key to its value and ModifyIndex."""


def key_names(bench: Bench) -> list[str]:
    """Return the keys whose history is checked."""
    return [f"k/{number}" for number in range(bench.swarm.keys)]


class Keys(Workload):
    """Records key-value operations and checks them for linearizability."""

    name = "keys"
    commands = (KvSet, KvDelete, KvDeleteTree)
    weights = (10.0,)

    def __init__(self, bench: Bench) -> None:
        super().__init__(bench)
        self._values = 0
        self._names = key_names(bench)
        self._reads: list[tuple[float, float, int]] = []
        """The call time, return time and index of each linearizable read."""

    def turn(self, client: Client) -> None:
        rng = client.rng
        node = rng.choice(self.bench.up())
        key = rng.choice(self._names)
        kind = rng.choices(_KINDS, _WEIGHTS)[0]
        if kind == "read":
            self._read(client, node, key)
        elif kind == "list":
            self._list(client, node)
        else:
            self._write(client, node, kind, key)

    def _write(self, client: Client, node: SimNode, kind: str, key: str) -> None:
        if kind == "tree":
            command: Command = KvDeleteTree(PREFIX)
            call = Call(self.bench, client, "delete", self._names)
        elif kind == "delete":
            command = KvDelete(key.encode())
            call = Call(self.bench, client, "delete", [key])
        else:
            self._values += 1
            value = f"v{self._values}"
            cas = self._some_index(client, key) if kind == "cas" else None
            command = KvSet(key.encode(), value.encode(), cas=cas)
            call = Call(self.bench, client, "set", [key], value, cas)
        self.bench.write(client, node, command, call.wrote)

    def _some_index(self, client: Client, key: str) -> int:
        operations = self.bench.recorder.operations
        known = [op.index for op in operations[-20:] if op.key == key]
        return client.rng.choice([0, *(index for index in known if index)])

    def _read(self, client: Client, node: SimNode, key: str) -> None:
        call = Call(self.bench, client, "read", [key])

        def look(store: Store) -> Found:
            pair = store.get(key.encode())
            self._reads.append((call.called, self.bench.now, store.kv_index()))
            return {} if pair is None else {key: (pair.value.decode(), pair.modify_index)}

        self.bench.read(client, node, f"read {key}", look, call.read)

    def _list(self, client: Client, node: SimNode) -> None:
        call = Call(self.bench, client, "read", self._names)

        def look(store: Store) -> Found:
            pairs = list_pairs(store, PREFIX)
            return {p.key.decode(): (p.value.decode(), p.modify_index) for p in pairs}

        self.bench.read(client, node, "list", look, call.read)

    # -- the end ------------------------------------------------------------------------------

    def finish(self, store: Store) -> None:
        for pending in list(self.bench.recorder.pending.values()):
            pending.unknown()
        self._check_read_indexes()
        report = check(self.bench.recorder.operations, steps_max=300_000)
        if report.verdict is Verdict.VIOLATION:
            raise Violation(f"the history is not linearizable: {report.explanation}")
        if report.verdict is Verdict.UNKNOWN:
            self.bench.note("history_unknown")
        self._check_final_state(store)

    def _check_read_indexes(self) -> None:
        """Check that the index never decreases from one linearizable read to a later one (RC-64)."""
        highest = 0
        by_return = sorted(self._reads, key=lambda r: r[1])
        position = 0
        for called, _returned, index in sorted(self._reads):
            while position < len(by_return) and by_return[position][1] < called:
                highest = max(highest, by_return[position][2])
                position += 1
            if index < highest:
                raise Violation(f"a read showed index {index} after one had shown {highest}")

    def _check_final_state(self, store: Store) -> None:
        """Check that each key's last acknowledged write is present, independently of the history check."""
        operations = self.bench.recorder.operations
        newest: dict[str, tuple[int, str | None]] = {}
        for op in operations:
            if op.kind != "read" and op.applied and op.index is not None:
                value = op.value if op.kind == "set" else None
                newest[op.key] = max(newest.get(op.key, (0, None)), (op.index, value), key=_first)
        unknown = {op.key for op in operations if op.unknown}
        for key, (index, value) in sorted(newest.items()):
            pair = store.get(key.encode())
            found = pair.value.decode() if pair is not None else None
            if found != value and key not in unknown:
                raise Violation(f"{key} ends as {found}, but index {index} wrote {value}")


def _first(item: tuple[int, str | None]) -> int:
    return item[0]


class Call:
    """A client operation, recorded once for each key that it touches."""

    def __init__(
        self,
        bench: Bench,
        client: Client,
        kind: Kind,
        keys: list[str],
        value: str | None = None,
        cas: int | None = None,
    ) -> None:
        self._bench = bench
        self.called = bench.now
        self._pending: dict[str, Pending] = {
            key: bench.recorder.call(client.name, kind, key, self.called, value=value, cas=cas)
            for key in keys
        }

    def wrote(self, result: Result | None, error: KvnodeError | None) -> None:
        if result is None:
            self._failed(error)
            return
        for pending in self._pending.values():
            pending.ok(self._bench.now, applied=bool(result.value), index=result.index)

    def read(self, found: Found | None, error: KvnodeError | None) -> None:
        if found is None:
            self._failed(error)
            return
        for key, pending in self._pending.items():
            value, index = found.get(key, (None, None))
            pending.ok(self._bench.now, value=value, index=index)

    def _failed(self, error: KvnodeError | None) -> None:
        assert error is not None
        for pending in self._pending.values():
            if is_retryable(error):
                pending.failed()
            else:
                pending.unknown()
