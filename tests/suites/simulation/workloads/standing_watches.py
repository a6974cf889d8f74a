"""Key and prefix watches that stay registered for the lifetime of a process.

A watch must not miss a change or be notified before the change is applied (RC-65).
"""

from typing import Any

from kvnode.server.core.store.store import Store
from tests.suites.simulation.bench import Bench, Client
from tests.suites.simulation.node import SimNode
from tests.suites.simulation.workloads.base import Workload
from tests.support.raft.checkers import Violation
from tests.support.store.reads import list_pairs

_WATCHED: tuple[tuple[bytes, bool], ...] = ((b"k/0", False), (b"k/", True))


class StandingWatches(Workload):
    """Watches the changes made by other workloads."""

    name = "standing watches"
    weights = (1e-9,)

    def __init__(self, bench: Bench) -> None:
        super().__init__(bench)
        self._seen: dict[tuple[str, bytes, bool], list[tuple[bytes, int]]] = {}
        """The state that each watch saw when it was registered."""
        self._looked_at: dict[str, int] = {}
        """For each node, the index of the last change when its watches were last checked."""

    def turn(self, client: Client) -> None:
        node = client.rng.choice(self.bench.up())
        self.bench.read(client, node, "index", lambda store: store.kv_index(), _nothing)

    def started(self, node: SimNode) -> None:
        for key, is_prefix in _WATCHED:
            self._watch(node, key, is_prefix=is_prefix)

    def _watch(self, node: SimNode, key: bytes, *, is_prefix: bool) -> None:
        """Read and register a watch atomically, as a blocking query does. Repeats after each wake-up."""
        replica = node.replica
        assert replica is not None

        def changed(index: int) -> None:
            if index > replica.store.applied_index:
                raise Violation(
                    f"{node.name}: a watch was notified of {index} before it was applied"
                )
            self._watch(node, key, is_prefix=is_prefix)

        self._seen[node.name, key, is_prefix] = _look(replica.store, key, is_prefix=is_prefix)
        replica.watches.watch(key, is_prefix=is_prefix, callback=changed)

    def applied(self, node: SimNode) -> None:
        assert node.replica is not None
        newest = node.replica.store.kv_index()
        if self._looked_at.get(node.name) == newest:
            return
        self._looked_at[node.name] = newest
        for key, is_prefix in _WATCHED:
            seen = self._seen[node.name, key, is_prefix]
            now = _look(node.replica.store, key, is_prefix=is_prefix)
            if now != seen:
                raise Violation(
                    f"{node.name}: a watch of {key!r} missed the change from {seen} to {now}"
                )


def _look(store: Store, key: bytes, *, is_prefix: bool) -> list[tuple[bytes, int]]:
    """Return the watched keys with their ModifyIndex."""
    pairs = list_pairs(store, key) if is_prefix else [store.get(key)]
    return [(pair.key, pair.modify_index) for pair in pairs if pair is not None]


def _nothing(_value: Any, _error: Any) -> None:
    """Ignore the response."""
