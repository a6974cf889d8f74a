"""Workload of commands that touch thousands of keys, with simulated CPU time.

One client restores a large state that includes a session with many locks and many keys that expire
together. It then destroys the session, and copies and deletes prefixes. The other clients write single
keys.

Without other faults, these commands must not cause an election (RC-69). Mixed-version clusters are
exempt, because changing a version restarts the node.

The writes end with the faults. They keep every node busy, so there might never be a moment at which all nodes
have applied nearly every committed entry.

A restore replaces the state that other workloads depend on, so this workload only runs on its own. See
``tests/suites/simulation/test_seeds.py``.
"""

from typing import Any

from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.kv import KvDeleteTree, KvSet
from kvnode.server.core.store.commands.kv_copy import KvCopy
from kvnode.server.core.store.commands.restore import RestoreFinish, RestorePiece
from kvnode.server.core.store.commands.sessions import SessionDestroy
from kvnode.server.core.store.commands.txn import Txn, TxnOp, Verb
from kvnode.server.core.store.results import Value
from tests.suites.simulation.bench import Bench, Client
from tests.suites.simulation.node import SimNode
from tests.suites.simulation.workloads.base import Workload
from tests.support.raft.checkers import Violation
from tests.support.store.restores import key_row, pieces, session_row

LOCKED, TIMED, COPIED, DELETED = b"l/", b"t/", b"c/", b"d/"
KEYS = {LOCKED: 600, TIMED: 150, COPIED: 1000, DELETED: 3000}
"""Keys per prefix. Applied in one iteration, most would take longer than an election timeout."""
ROWS_PER_PIECE = 500


class LongCommands(Workload):
    """Checks that long commands do not cost the leader its leadership."""

    name = "long commands"
    weights = (0.0,)

    def __init__(self, bench: Bench) -> None:
        super().__init__(bench)
        self._plan: list[Command] = []
        self._planner: Client | None = None
        self._restores = 0
        self._last = ""
        """The last long command that was committed."""

    # -- operations ---------------------------------------------------------------------------

    def turn(self, client: Client) -> None:
        rng = client.rng
        node = rng.choice(self.bench.up())
        if self.bench.now > self.bench.swarm.seconds:
            self.bench.read(client, node, "index", lambda store: store.kv_index())
            return
        if self._planner is None:
            self._planner = client
        if client is not self._planner:
            command: Command = KvSet(b"w/%d" % rng.randrange(4), b"%d" % self.bench.request_count)
            self.bench.write(client, node, command)
            return
        if not self._plan:
            self._plan = self._new_plan()
        command = self._plan.pop(0)
        self.bench.write(client, node, command, text=f"{command!r:.80}")

    def _new_plan(self) -> list[Command]:
        rng = self.rng
        self._restores += 1
        holder = f"{self._restores:08d}-0000-4000-8000-{self.bench.seed % 10**12:012d}"
        rows = [session_row(holder, node=self.bench.nodes[0].name)]
        for prefix in sorted(KEYS):
            session, ttl_ns = holder if prefix == LOCKED else "", 10**9 if prefix == TIMED else 0
            names = [prefix + b"%04d" % number for number in range(KEYS[prefix])]
            rows += [key_row(name, session=session, ttl_ns=ttl_ns) for name in names]
        tree, key = TxnOp(Verb.DELETE_TREE, DELETED), TxnOp(Verb.SET, DELETED + b"0007", b"new")
        # The last delete is not precomputed, so all of its work happens when it is applied.
        deletions = (KvDeleteTree(DELETED), Txn((tree, key), 0), Txn((key, tree), 0))
        work: list[Command] = [
            SessionDestroy(holder),
            deletions[(self._restores + self.bench.seed) % len(deletions)],
            KvCopy(COPIED, b"copy/", True, False, True, None, 10**6, 10**9, 100),
        ]
        rng.shuffle(work)
        return pieces(rows, ROWS_PER_PIECE, holder) + work

    # -- invariants ---------------------------------------------------------------------------

    def committed(self, index: int, command: Command, value: Value) -> None:
        if isinstance(
            command, RestorePiece | RestoreFinish | SessionDestroy | KvDeleteTree | KvCopy | Txn
        ):
            self._last = f"{index}: {command!r:.80}"
            self.bench.note(f"long {type(command).__name__}")

    def event(self, node: SimNode, what: str, fields: dict[str, Any]) -> None:
        swarm = self.bench.swarm
        is_undisturbed = swarm.record_s and swarm.heal_all and not (swarm.faults or swarm.release)
        if what == "became_leader" and self._last and is_undisturbed:
            raise Violation(f"{node.name} was elected without a fault, after {self._last}")
