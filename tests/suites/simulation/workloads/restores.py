"""Restore workload: restores are staged through any node, then finished, abandoned or superseded.

A restore replaces the state that other workloads depend on, so this workload only runs on its own. See
``tests/suites/simulation/test_seeds.py``.

- Restores are atomic. Every node always shows all keys of exactly one restore, even in a stale
  read, during a rebuild or after a crash. At feature level 2, most restores are complete, and
  atomicity then also covers sessions, the catalog, prepared queries and ACLs.
- The KV index increases with every restore and never decreases on any node. After a complete
  restore, it exceeds the archive's index.
- An invalid or superseded restore changes nothing, and its response reports that.
- Every response matches the oracle (``Bench``), and all nodes converge.
"""

from dataclasses import dataclass, field

from kvnode.errors import KvnodeError
from kvnode.server.core.feature_levels import level_of
from kvnode.server.core.store.commands.acl import read_acl_index, read_acl_rows
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.commands.restore import (
    RestoreDrop,
    RestoreFinish,
    RestorePiece,
    header_row,
)
from kvnode.server.core.store.commands.restore_catalog import AclMode
from kvnode.server.core.store.encoding.catalog import Check, Node, Service
from kvnode.server.core.store.engine import Row
from kvnode.server.core.store.results import Result, Value
from kvnode.server.core.store.store import Store
from tests.suites.simulation.bench import Bench, Client
from tests.suites.simulation.node import SimNode
from tests.suites.simulation.workloads.base import Workload
from tests.support.raft.checkers import Violation
from tests.support.store.reads import list_pairs, prefix_index
from tests.support.store.restores import acl_row, catalog_row, key_row, pieces, session_row

PREFIX = b"g/"
_TRIES_MAX = 12


@dataclass
class _Job:
    """A restore in progress."""

    commands: list[Command]
    tries: int = 0
    done: int = field(default=0)


class Restores(Workload):
    """Checks that restores are atomic and that indexes keep increasing."""

    name = "restores"
    commands = (RestorePiece, RestoreFinish, RestoreDrop)
    weights = (0.0,)

    def __init__(self, bench: Bench) -> None:
        super().__init__(bench)
        self._numbers = 0
        self._values = 0
        self._jobs: dict[str, _Job] = {}
        """The restore in progress for each client."""
        self._newest: dict[tuple[str, int], int] = {}
        """The last observed KV index for each (node, process)."""
        self._unsound: set[str] = set()

    def turn(self, client: Client) -> None:
        rng = client.rng
        node = rng.choice(self.bench.up())
        job = self._jobs.get(client.name)
        if job is None and rng.random() < 0.25:
            job = self._jobs[client.name] = self._new_job(client)
        dice = rng.random()
        # The released build cannot propose commands that it does not know.
        if job is not None and dice < 0.8 and node.level >= level_of(job.commands[-1]):
            self._send_next_step(client, node, job)
        elif dice < 0.9:
            self.bench.read(client, node, "list g/", _check_atomic)
        else:
            self._values += 1
            key = b"w/%d" % rng.randrange(4)
            self.bench.write(client, node, KvSet(key, b"%d" % self._values))

    def _new_job(self, client: Client) -> _Job:
        rng = client.rng
        self._numbers += 1
        number = self._numbers
        restore_id = f"{number:08d}-0000-4000-8000-{self.bench.seed % 10**12:012d}"
        names = [PREFIX + b"%02d" % at for at in range(rng.randrange(2, 30))]
        is_complete = self.bench.oracle.level() >= 2 and rng.random() < 0.8
        highest = rng.choice((50, number * 10**6)) if is_complete else 0
        value = b"%d above %d of %d" % (number, highest, len(names))
        indexes = (1, 50, highest or 10**9)
        rows = [key_row(name, value, index=rng.choice(indexes)) for name in names]
        finish: dict[str, int] = {}
        if is_complete:
            rows = [header_row(highest), *_other_records(number, restore_id), *rows]
            finish = {"acls": int(AclMode.REPLACE)}
        elif rng.random() < 0.3:
            rows.insert(0, session_row(restore_id, node=rng.choice(self.bench.nodes).name))
        if rng.random() < 0.15:
            rows.append(rows[0])
            self._unsound.add(restore_id)
        commands = pieces(rows, rng.choice((1, 4, 40)), restore_id, **finish)
        if rng.random() < 0.1:
            commands[-1] = RestoreDrop(restore_id)
        return _Job(commands)

    def _send_next_step(self, client: Client, node: SimNode, job: _Job) -> None:
        """Send the restore's next step. Every step is safe to retry."""
        command = job.commands[job.done]

        def on_response(result: Result | None, error: KvnodeError | None) -> None:
            if result is None:
                job.tries += 1
            elif result.value:
                job.done += 1
            if (
                job.done == len(job.commands)
                or job.tries >= _TRIES_MAX
                or (result is not None and not result.value)
            ):
                self._jobs.pop(client.name, None)

        text = f"{type(command).__name__} {command[0][:8]} {job.done}"
        self.bench.write(client, node, command, on_response, text)

    # -- invariants -------------------------------------------------------------------------------

    def applied(self, node: SimNode) -> None:
        assert node.replica is not None
        store = node.replica.store
        _check_atomic(store)
        life = (node.name, node.life)
        newest = store.kv_index()
        if newest < self._newest.get(life, 0):
            raise Violation(f"{node.name}: the KV index decreased to {newest}")
        self._newest[life] = newest
        if prefix_index(store, PREFIX) < store.restored_index:
            raise Violation(f"{node.name}: the index of a read is below that of the last restore")

    def committed(self, index: int, command: Command, value: Value) -> None:
        if not isinstance(command, RestoreFinish):
            return
        oracle = self.bench.oracle
        is_newest = oracle.restored_index == oracle.data_index
        self.bench.note({True: "restored", None: "restore unsound"}.get(value, "restore overtaken"))
        if value is True and command.acls:
            self.bench.note("restored completely")
        if value is None and command.restore_id not in self._unsound:
            raise Violation(f"{index}: a valid restore was rejected")
        if value is True and command.restore_id in self._unsound:
            raise Violation(f"{index}: {command} is invalid but was applied")
        if is_newest and oracle.staging() is not None:
            raise Violation(f"{index}: a restore left staged data behind")

    def finish(self, store: Store) -> None:
        _check_atomic(store)


def _check_atomic(store: Store) -> int:
    """Check that the store holds all keys of exactly one restore, or none at all."""
    pairs = list_pairs(store, PREFIX)
    values = {pair.value for pair in pairs}
    if len(values) > 1 or (pairs and len(pairs) != int(pairs[0].value.split()[-1])):
        raise Violation(f"a mix of states: {len(pairs)} keys of {sorted(values)}")
    newest = store.data_index
    if any(pair.modify_index > newest for pair in pairs):
        raise Violation(f"a key's index is ahead of the store: {pairs}")
    number, highest = map(int, pairs[0].value.split()[:3:2]) if pairs else (0, 0)
    found = _generations(store)
    if len(set(found.values())) > 1 or (highest and found["nodes"] != (number,)):
        raise Violation(f"a mix of states: keys of {number}, but {found}")
    if highest:
        sessions = {int(session.session_id[:8]) for session in store.sessions()}
        if sessions - {number}:  # Its own sessions may have expired.
            raise Violation(f"a mix of states: keys of {number}, but sessions of {sessions}")
        lowest = min(
            store.kv_index(), store.catalog().newest_index(), read_acl_index(store.engine.get)
        )
        if lowest <= highest:
            raise Violation(f"index {lowest} is not above that of the archive, {highest}")
    return len(pairs)


def _other_records(number: int, restore_id: str) -> list[Row]:
    """Return one record of every kind besides keys. Each has the number of the restore in its name."""
    name = f"restore-{number}"
    return [
        acl_row("policy", name),
        acl_row("query", name),
        catalog_row(Node("", name, "10.0.0.7")),
        catalog_row(Service(name, name, "restored")),
        catalog_row(Check(name, name, name, "passing", service_id=name, service_name="restored")),
        session_row(restore_id, node=name),
    ]


def _generations(store: Store) -> dict[str, tuple[int, ...]]:
    """Return the restores that the records of each kind come from."""
    catalog = store.catalog()
    names = {
        "ACLs": [row.row_id for row in read_acl_rows(store.engine, "policy")],
        "queries": [row.row_id for row in read_acl_rows(store.engine, "query")],
        "nodes": [node.name for node in catalog.nodes()],
        "services": [one.service.service_id for one in catalog.instances("restored")],
        "checks": [check.check_id for check in catalog.checks()],
    }
    return {
        kind: tuple(int(name[8:]) for name in found if name.startswith("restore-"))
        for kind, found in names.items()
    }
