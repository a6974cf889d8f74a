"""The requests that servers exchange about health checks (RC-86, RC-87).

The checks run above the replica, in ``agent.checks``, which attaches itself here as ``LocalChecks``.
A request names a check and never a target, so a peer can only cause probes that the catalog defines.
"""

from collections.abc import Callable
from hashlib import blake2b
from typing import Final, NamedTuple, Protocol

from kvnode.server.core.catalog.assignment import is_confirmable
from kvnode.server.core.feature_levels import as_written
from kvnode.server.core.raft.types import NodeId
from kvnode.server.core.store.commands.cluster_node import read_probers
from kvnode.server.core.store.encoding.catalog import Check
from kvnode.server.core.store.encoding.results import pack
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.isolation import Isolation
from kvnode.server.replication.replica.methods import Audience, PeerMethod
from kvnode.server.replication.replica.node import NodeContext

WITNESSES_MAX: Final = 2
"""The servers that repeat a probe. A single one might be the faulty server."""


class CheckReference(NamedTuple):
    """Identifies a check in a request."""

    node: str
    check_id: str
    digest: bytes
    """The hash of its definition. A server that lags may still have an instance's previous address."""


def reference_to(check: Check) -> CheckReference:
    """Return the reference to a check with its present definition."""
    definition = pack((check.type, as_written(check.definition)))
    return CheckReference(check.node, check.check_id, blake2b(definition, digest_size=8).digest())


PROBE: Final = PeerMethod("probe", Audience.MEMBERS, CheckReference, object)
IS_FAILING: Final = PeerMethod("is_failing", Audience.MEMBERS, CheckReference, bool)
IS_PROBING: Final = PeerMethod("is_probing", Audience.MEMBERS, int, bool)


class LocalChecks(Protocol):
    """The component that runs this node's checks."""

    def probe_for_peer(self, check: Check, respond: Callable[[object], None]) -> None:
        """Probe a check once without recording the result, and call ``respond`` exactly once."""

    def is_failing(self, check: Check) -> bool:
        """Whether this node runs the check, and its latest probe has failed."""


class Witnesses(NamedTuple):
    """The other servers that can repeat a probe."""

    peers: list[NodeId]
    is_response_required: bool
    """Whether a lack of responses points to a fault of this node, instead of a lack of second servers."""


class Probing:
    """Connects this node's checks with its peers."""

    def __init__(self, node: NodeContext, isolation: Isolation) -> None:
        self._node = node
        self._isolation = isolation
        self._checks: LocalChecks | None = None
        node.serve(PROBE, self.serve_probe)
        node.serve(IS_FAILING, self.serve_is_failing)
        node.serve(IS_PROBING, self.serve_is_probing)

    def attach(self, checks: LocalChecks | None) -> None:
        """Set the component that runs the checks, or None once it has stopped."""
        self._checks = checks

    @property
    def can_probe(self) -> bool:
        """Whether this node runs its share. Its runner and the leader both decide by this."""
        return not self._isolation.is_isolated

    def serve_is_probing(self, _sender: Hello, index: int, done: Done[bool]) -> None:
        """Handle ``is_probing``: report whether this node runs its share of the checks up to a log index."""
        done(self.can_probe and self._node.store.applied_index >= index, None)

    def is_failing(self, check: Check) -> bool:
        """Whether this node runs the check, and its latest probe has failed."""
        return self._checks is not None and self._checks.is_failing(check)

    def serve_is_failing(self, _sender: Hello, reference: CheckReference, done: Done[bool]) -> None:
        """Handle ``is_failing``, which the leader sends before it deregisters a service."""
        check = self._find(reference)
        done(check is not None and self.is_failing(check), None)

    def witnesses(self) -> Witnesses:
        """Choose the voters that should repeat a probe, preferring the connected probers."""
        node = self._node
        membership = node.raft.membership
        others = membership.voters - {node.raft.id}
        names = read_probers(node.store.engine.get)
        probers = {member.node_id for member in membership.members if member.name in names}
        connected = node.transport.connected()
        peers = [peer for peer in sorted(others) if connected.get(peer)]
        peers.sort(key=lambda peer: peer not in probers)
        # A result is committed only with another voter, so waiting for one costs nothing.
        return Witnesses(peers[:WITNESSES_MAX], is_response_required=bool(others))

    def request_probe(
        self, peer: NodeId, check: Check, timeout_s: float, done: Done[object]
    ) -> None:
        """Request one probe from a peer. The response is None if it lacks the check or runs no checks."""
        self._node.peers.call(peer, PROBE, reference_to(check), timeout_s, done)

    def serve_probe(self, _sender: Hello, reference: CheckReference, done: Done[object]) -> None:
        """Handle ``probe``: run one of the cluster's checks once."""
        check = self._find(reference)
        if self._checks is None or check is None or not is_confirmable(check):
            done(None, None)
        else:
            self._checks.probe_for_peer(check, lambda response: done(response, None))

    def _find(self, reference: CheckReference) -> Check | None:
        if not self._node.life.has_data:
            return None
        check = self._node.store.catalog().check(reference.node, reference.check_id)
        return check if check is not None and reference_to(check) == reference else None
