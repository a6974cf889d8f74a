"""Leader leases, which let the leader serve reads without a heartbeat round (thesis §6.4.1, RC-34).

The leader requests a lease from the voters with each heartbeat. A voter that grants it *promises* not
to grant pre-votes or votes, and not to campaign, for the requested duration. While the promises of a
majority hold, no other leader can have committed anything.

- A promise starts when the request arrives, but the lease starts when the request was *sent*, which is
  earlier. The response echoes the send time, so delayed and duplicated responses are harmless.
- A promise survives term changes, disconnects and restarts; see ``RaftConfig.promise_ms``.
- A promise does not block a leadership transfer: the target still gets the vote. A leader that has sent
  TimeoutNow therefore has no lease for the rest of its term.

The core measures time in ticks, which can be late but never early. That is safe for promises but not
for the lease, so the leader checks the lease against a real clock (``replica.lease``).
"""

from typing import Final

from kvnode.server.core.raft.core import Core
from kvnode.server.core.raft.messages import Lease, LeaseReply
from kvnode.server.core.raft.quorum import majority_index
from kvnode.server.core.raft.types import Index, Role

PROMISE_MS_MAX: Final = 10_000
"""The longest promise that a node gives. A cluster can be without a leader for this long."""


def request(core: Core, now_us: int, promise_ms: int) -> None:
    """Leader: request a lease that starts at ``now_us`` from all voters."""
    core.lease_us = now_us
    for voter in core.other_voters():
        core.send(Lease(core.id, voter, core.term, now_us, promise_ms))


def handle_lease(core: Core, message: Lease) -> None:
    """Grant the requested promise, provided that a promise of this length is recorded on disk."""
    if message.promise_ms > PROMISE_MS_MAX:
        return
    core.promise_wanted_ms = max(core.promise_wanted_ms, message.promise_ms)
    if message.promise_ms <= core.promise_ms:
        core.promise(message.promise_ms)
        core.send(LeaseReply(core.id, message.sender, core.term, message.asked_us))


def handle_lease_reply(core: Core, message: LeaseReply) -> None:
    """Record that a voter gave its promise at or after ``asked_us``."""
    progress = core.progress.get(message.sender)
    if progress is not None and message.asked_us <= core.lease_us:
        progress.lease_us = max(progress.lease_us, message.asked_us)


def since(core: Core) -> int:
    """Return the time of the latest lease request that a majority has granted, or 0 if there is no
    lease.

    Using the current voters is safe: the majorities of memberships that differ by one voter overlap,
    and a second change starts only after the first is committed (RC-42, RC-43).
    """
    if core.role is not Role.LEADER or core.lease_ended or core.log.commit_index < core.term_start:
        return 0
    granted_at = {node: Index(progress.lease_us) for node, progress in core.progress.items()}
    granted_at[core.id] = Index(core.lease_us)
    return majority_index(core.membership.voters, granted_at)
