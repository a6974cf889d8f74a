"""Records whether clients have written to this cluster, and reads that record (RC-76).

See ``kvnode.server.core.store.commands.use`` for the record.
"""

from collections.abc import Callable

from kvnode.common.net.cluster_ids import is_related, is_same_or_successor
from kvnode.errors import KvnodeError
from kvnode.server.core.store.commands.base import DECLARATIONS, Command, adds_data, unwrap
from kvnode.server.core.store.commands.use import BOOTSTRAP_INDEX, RecordUse, read_use
from kvnode.server.core.store.encoding.catalog import MEMBER_SERVICE
from kvnode.server.core.store.results import Result
from kvnode.server.replication.ports import Done
from kvnode.server.replication.replica.node import NodeContext


class UseRecorder:
    """Proposes ``RecordUse`` ahead of the first write of a client."""

    def __init__(self, node: NodeContext, write: Callable[[Command, Done[Result]], None]) -> None:
        self._node = node
        self._write = write
        self.is_due = True
        """False while the record is being written, and once it is known to be unnecessary."""

    def before(self, command: Command) -> None:
        """Propose the record if a client's command needs one. Call this only while ``is_due``."""
        node, store = self._node, self._node.store
        if not node.cluster_id:
            return
        # A node that has applied nothing yet assumes a new cluster. A needless record is still true.
        used_in = read_use(store.engine.get) if store.applied_index >= BOOTSTRAP_INDEX else ""
        if used_in in (None, node.cluster_id) or (not used_in and store.meta.kv_index):
            self.is_due = False
        elif used_in or _adds_more_than_keys(command):
            self.is_due = False
            self._write(RecordUse(node.cluster_id), self._written)

    def _written(self, _result: Result | None, error: KvnodeError | None) -> None:
        self.is_due = error is not None


def _adds_more_than_keys(command: Command) -> bool:
    declaration = DECLARATIONS[type(inner := unwrap(command))]
    if declaration.sets_keys:
        return bool(declaration.registrations and declaration.registrations(inner))
    return adds_data(inner)


def is_used(node: NodeContext) -> bool:
    """Return whether clients have written to this cluster, or to one from which it was recovered."""
    store = node.store
    used_in = read_use(store.engine.get)
    if used_in or store.meta.kv_index:
        return True
    # Without the record, any service may be a client's.
    return used_in is None and any(s.name != MEMBER_SERVICE for s in store.catalog().services())


def is_tentative(node: NodeContext, other_cluster: str) -> bool:
    """Return whether this cluster was recovered without ``--force``, and no client has written to it since
    it diverged from the other cluster.
    """
    if not is_related(node.cluster_id, other_cluster):
        return False
    used_in = read_use(node.store.engine.get)
    if used_in is not None:
        return used_in not in ("", node.cluster_id) and is_same_or_successor(other_cluster, used_in)
    # Without the record only the survivor knows, and it cannot tell an expiry from a client's write.
    meta, voters = node.store.meta, node.raft.membership.voters
    if voters != {node.raft.id}:
        return len(voters) <= 1
    return max(meta.kv_index, meta.session_index, 1) <= node.identity.record.tentative_index
