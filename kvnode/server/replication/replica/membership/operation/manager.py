"""Membership changes on the leader: adding, promoting, replacing and removing members (RC-42 to RC-49).

Every change goes through the log, one at a time, and is subject to the Raft core's safety checks.
Discovery never removes a member. A member is removed only at an operator's request, when a new node
with the same name has replaced it, when its StatefulSet was scaled down (``scaling``), or after it has
been unreachable for a long time (``autopilot``).
"""

from typing import Any, Final, NamedTuple

from kvnode.errors import KvnodeError, MembershipRefused, NotLeader
from kvnode.server.core.feature_levels import since
from kvnode.server.core.features import Feature
from kvnode.server.core.raft.quorum import has_majority
from kvnode.server.core.raft.types import LogId, Member, Membership, NodeId, Role
from kvnode.server.core.store.admin_log import NOBODY, AdminChange, Author, as_document
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.membership.operation.commits import CommitWaiters
from kvnode.server.replication.replica.membership.operation.leadership import Leadership
from kvnode.server.replication.replica.membership.operation.parameters import (
    NS,
    autopilot_configuration,
)
from kvnode.server.replication.replica.membership.operation.promotion import LearnerProgress
from kvnode.server.replication.replica.methods import Audience, PeerMethod
from kvnode.server.replication.replica.node import NodeContext

CHANGE_TIMEOUT_S = 5.0
READMIT_S_MAX = 3600.0


class _TemporaryRemoval(NamedTuple):
    node_id: NodeId
    readmit_s: int


@since(Feature.ADMIN_LOG)
class _RequestedRemoval(NamedTuple):
    member: str
    readmit_s: int
    author: Author


REMOVE: Final = PeerMethod(
    "remove", Audience.MEMBERS, str | _TemporaryRemoval | _RequestedRemoval, NodeId | None
)
FORCE_LEAVE: Final = PeerMethod(
    "force_leave", Audience.MEMBERS_OF_LEADER, str | _RequestedRemoval, bool | None
)


class _Cause(NamedTuple):
    """Why a member is removed, for the record of administrative changes."""

    reason: str
    author: Author = NOBODY


_ON_REQUEST: Final = _Cause("removed on request")
_REASONS: Final = {
    "dead_member_removed": "removed by the autopilot",
    "read_replica_removed": "lost",
    "scaled_away_member_removed": "scaled down",
}
"""The reasons for the leader's own removals, by event. It otherwise removes only replaced members."""


class MembershipManager:
    """Changes the membership. It runs on every node but is active only on the leader."""

    def __init__(self, node: NodeContext, leadership: Leadership, commits: CommitWaiters) -> None:
        self._node = node
        self._leadership = leadership
        self._commits = commits
        self._learners = LearnerProgress(node)
        self._rejections: dict[NodeId, str] = {}
        self._banned_since: dict[str, float] = {}
        """For each banned name, when this node learned of the ban."""
        node.serve(REMOVE, self.serve_remove)
        node.serve(FORCE_LEAVE, self._serve_force_leave)

    # -- periodic work ----------------------------------------------------------------------------

    def run(self, now: float) -> None:
        """Propose the most urgent pending change, if any. Runs several times a second."""
        raft = self._node.raft
        names = [name for name, _ in raft.membership.kept_out]
        self._banned_since = {name: self._banned_since.get(name, now) for name in names}
        if raft.role is not Role.LEADER or not raft.has_term_commit:
            self._learners.clear()
            return
        self._learners.poll(now)
        if raft.log.membership_index > raft.log.commit_index or raft.is_transferring:
            return
        for event, node_id, membership in self._changes(now):
            if self._try(event, node_id, membership):
                return

    def _changes(self, now: float) -> list[tuple[str, NodeId, Membership]]:
        """Return the pending changes, most urgent first. A safety check may reject one and allow the
        next.

        A dead voter that has been replaced is removed before any promotion, because it weakens the
        quorum.
        """
        raft = self._node.raft
        membership = raft.membership
        changes = [
            ("replaced_member_removed", member.node_id, membership.without(member.node_id))
            for member in membership.members
            if member.node_id in membership.voters and self._is_replaced(member)
        ]
        stable_s = autopilot_configuration(self._node).server_stabilization_ns / NS
        changes += [
            ("learner_promoted", learner, membership.with_voter(learner))
            for learner in self._learners.promotable(now, stable_s)
        ]
        changes += [
            ("read_replica_removed", read_replica, membership.without(read_replica))
            for read_replica in sorted(membership.read_replicas)
            if self._is_lost(read_replica)
        ]
        changes += [
            ("name_let_in_again", raft.id, membership.with_ban(name, 0))
            for name, _ in membership.kept_out
            if not self._ban_remaining_s(name)
        ]
        return changes

    def _ban_remaining_s(self, name: str) -> float:
        """Return the seconds until a name may rejoin, or 0 if it is not banned."""
        now = self._node.scheduler.time()
        for banned_name, seconds in self._node.raft.membership.kept_out:
            if banned_name == name:
                return max(0.0, self._banned_since.get(name, now) + seconds - now)
        return 0.0

    def _is_lost(self, read_replica: NodeId) -> bool:
        """Whether a read replica has been unreachable for its grace period. Removing it cannot affect
        quorum.
        """
        settings = self._node.settings
        silent_s = self._node.raft.ticks_since_heard(read_replica) * settings.tick_s
        return 0 < settings.read_replica_grace_s <= silent_s

    def _is_replaced(self, member: Member) -> bool:
        """Whether a member is unreachable and a reachable voter with the same name has replaced it
        (RC-49).
        """
        raft = self._node.raft
        reachable = raft.reachable()
        return member.node_id not in reachable and any(
            other.name == member.name
            and other.node_id != member.node_id
            and other.node_id in raft.membership.voters
            and other.node_id in reachable
            for other in raft.membership.members
        )

    def _try(self, event: str, node_id: NodeId, membership: Membership) -> bool:
        try:
            self._propose(event, node_id, membership)
        except (MembershipRefused, NotLeader) as error:
            self._log_rejection(event, node_id, str(error))
            return False
        self._rejections.clear()
        return True

    def _log_rejection(self, event: str, node_id: NodeId, reason: str) -> None:
        """Log why a change was rejected, but only once, because it is retried several times a second."""
        if self._rejections.get(node_id) != reason:
            self._rejections[node_id] = reason
            fields = {"wanted": event, "member": node_id, "reason": reason}
            self._node.trace("membership_refused", fields)

    # -- requests -----------------------------------------------------------------------------------

    def admit(self, member: Member, done: Done[NodeId], *, read_replica: bool = False) -> None:
        """Add a node as a learner or read replica, and call ``done`` when the change is committed.

        The result is the leader's id. Errors: ``NotLeader``, and ``MembershipRefused``, which can be
        retried.
        """
        raft = self._node.raft
        if raft.role is not Role.LEADER:
            done(None, NotLeader(raft.leader_id))
            return
        membership = raft.membership
        if membership.member(member.node_id) is not None:
            if raft.log.membership_at(raft.log.commit_index).member(member.node_id) is not None:
                done(raft.id, None)
            else:  # the next leader may discard the entry, and an admitted node does not ask again
                message = f"the admission of {member.name} is not committed yet"
                done(None, MembershipRefused(message))
            return
        wait_s = self._ban_remaining_s(member.name)
        if wait_s > 0:
            message = (
                f"{member.name} was removed before a shutdown and can rejoin in {wait_s:.0f} s"
            )
            done(None, MembershipRefused(message))
            return
        same_name = [m.node_id for m in membership.members if m.name == member.name]
        if raft.reachable().intersection(same_name):
            message = f"a live member is already named {member.name}: two nodes cannot share a name"
            done(None, MembershipRefused(message))
            return
        wanted = membership.with_ban(member.name, 0)
        for node_id in same_name:
            if node_id in membership.learners:
                wanted = wanted.without(node_id)
        wanted = wanted.with_learner(member, read_replica=read_replica)
        event = "read_replica_added" if read_replica else "learner_added"
        self._change(event, member.node_id, wanted, done)

    def remove(
        self, node_id: NodeId, done: Done[NodeId], *, readmit_s: float = 0, author: Author = NOBODY
    ) -> None:
        """Remove a member, through the leader; see ``ReplicaFacade.remove_member``.

        A leader that removes itself transfers leadership first.
        """
        node = self._node
        payload: str | _TemporaryRemoval | _RequestedRemoval = node_id
        if any(author):
            payload = _RequestedRemoval(node_id, round(readmit_s), author)
        elif readmit_s:
            payload = _TemporaryRemoval(node_id, round(readmit_s))

        def on_transferred(_successor: NodeId | None, error: KvnodeError | None) -> None:
            if error is not None:
                done(None, error)
            else:
                self._leadership.request(REMOVE, payload, done)

        if not node.is_leader:
            self._leadership.request(REMOVE, payload, done)
        elif node_id == node.raft.id and len(node.raft.membership.voters) > 1:
            self._leadership.transfer_here(None, on_transferred)
        else:
            self.remove_here(
                node_id, done, readmit_s=readmit_s, cause=_ON_REQUEST._replace(author=author)
            )

    def serve_remove(
        self,
        sender: Hello,
        request: str | _TemporaryRemoval | _RequestedRemoval,
        done: Done[NodeId],
    ) -> None:
        """Handle a member's request to remove the node with this ID."""
        node_id, readmit_s = (request, 0) if isinstance(request, str) else request[:2]
        cause = _Cause("left") if request == sender.node_id else _ON_REQUEST
        if isinstance(request, _RequestedRemoval):
            cause = _ON_REQUEST._replace(author=request.author)
        self.remove_here(NodeId(node_id), done, readmit_s=readmit_s, cause=cause)

    def remove_here(
        self,
        node_id: NodeId,
        done: Done[NodeId],
        *,
        cause: _Cause = _ON_REQUEST,
        readmit_s: float = 0,
    ) -> None:
        """Leader: remove a member, and call ``done`` on commit, or immediately if it was already
        removed.

        Its name cannot rejoin for ``readmit_s``. Kubernetes immediately restarts a pod that exits after
        its removal, and the pod would otherwise rejoin before the StatefulSet is scaled down.
        """
        raft = self._node.raft
        if raft.role is not Role.LEADER:
            done(None, NotLeader(raft.leader_id))
        elif self._node.is_removed(node_id):
            done(raft.id, None)
        elif raft.membership.member(node_id) is None:
            done(None, MembershipRefused(f'id "{node_id}" was not found in the Raft configuration'))
        else:
            ban_s = round(max(0.0, min(readmit_s, READMIT_S_MAX)))
            self._remove_when_safe(node_id, cause, ban_s, raft.ticks, raft.log.commit_index, done)

    def _remove_when_safe(
        self,
        node_id: NodeId,
        cause: _Cause,
        ban_s: int,
        queried_at: int,
        committed: int,
        done: Done[NodeId],
    ) -> None:
        """Remove a member once a majority of the remaining voters has responded since tick
        ``queried_at``, and has the log up to ``committed`` (RC-80).

        The core's check trusts every voter heard from within an election timeout. When several nodes
        stop together, it could count one that has just died, and the change would never be committed.
        A voter whose volume is full or whose disk hangs would block it too, although it responds.
        """
        node, raft = self._node, self._node.raft
        if raft.role is not Role.LEADER or node.stopped:
            done(None, NotLeader(raft.leader_id))
            return
        remaining = raft.membership.without(node_id)
        member = raft.membership.member(node_id)
        if ban_s and member is not None:
            remaining = remaining.with_ban(member.name, ban_s)
        unchanged = remaining.voters == raft.membership.voters
        able = frozenset(
            n for n in raft.heard_since(queried_at) if raft.match_index(n) >= committed
        )
        # The core rejects the removal of the last voter.
        if unchanged or not remaining.voters or has_majority(remaining.voters, able):
            self._change("member_removed", node_id, remaining, done, cause)
        elif raft.ticks - queried_at > node.settings.election_ticks:
            message = "a majority of the remaining voters is not responding"
            done(None, MembershipRefused(message))
        else:
            retry = self._remove_when_safe
            node.scheduler.call_later(
                node.settings.tick_s, retry, node_id, cause, ban_s, queried_at, committed, done
            )

    def remove_lost(
        self, event: str, node_id: NodeId, about: dict[str, Any], done: Done[NodeId]
    ) -> None:
        """Leader: remove a dead member on its own initiative, and log ``event`` or why the removal
        failed.
        """

        def removed(value: NodeId | None, error: KvnodeError | None) -> None:
            if error is None:
                self._node.trace(event, {"member": node_id, **about})
            else:
                self._log_rejection(event, node_id, str(error))
            done(value, error)

        self.remove_here(node_id, removed, cause=_Cause(_REASONS[event]))

    def _serve_force_leave(
        self, _sender: Hello, request: str | _RequestedRemoval, done: Done[bool]
    ) -> None:
        name, author = (
            (request, NOBODY) if isinstance(request, str) else (request.member, request.author)
        )
        self.force_leave(name, done, author=author)

    def force_leave(self, name: str, done: Done[bool], *, author: Author = NOBODY) -> None:
        """Remove the unreachable members with this name or id, through the leader.

        A live member stays, as in Consul, where it would refute the leave. The result is whether any
        member matched.
        """
        node, raft = self._node, self._node.raft
        if not node.is_leader:
            payload = _RequestedRemoval(name, 0, author) if any(author) else name
            self._leadership.request(FORCE_LEAVE, payload, done)
            return
        found = [m.node_id for m in raft.membership.members if name in (m.name, m.node_id)]
        unreachable = [node_id for node_id in found if not raft.is_reachable(node_id)]
        if unreachable:
            self._remove_all(unreachable, _ON_REQUEST._replace(author=author), done)
        else:
            node.scheduler.call_soon(done, bool(found), None)

    def _remove_all(self, node_ids: list[NodeId], cause: _Cause, done: Done[bool]) -> None:
        first, *rest = node_ids

        def removed(_value: NodeId | None, error: KvnodeError | None) -> None:
            if error is not None:
                done(None, error)
            elif rest:
                self._remove_all(rest, cause, done)
            else:
                done(True, None)

        self.remove_here(first, removed, cause=cause)

    def _change(
        self,
        event: str,
        node_id: NodeId,
        wanted: Membership,
        done: Done[NodeId],
        cause: _Cause | None = None,
    ) -> None:
        """Propose a change, and call ``done`` with this leader's id once it is committed."""
        try:
            position = self._propose(event, node_id, wanted, cause)
        except (MembershipRefused, NotLeader) as error:
            done(None, error)
            return

        def committed(error: KvnodeError | None) -> None:
            done(self._node.raft.id if error is None else None, error)

        self._commits.wait(position, CHANGE_TIMEOUT_S, committed)

    def _propose(
        self, event: str, node_id: NodeId, wanted: Membership, cause: _Cause | None = None
    ) -> LogId:
        before = self._node.raft.membership
        position = self._node.raft.propose_membership(wanted)
        for member in before.members:
            if wanted.member(member.node_id) is None:
                self._record_removal(member, cause or _Cause(_REASONS.get(event, "replaced")))
        fields = {"term": position.term, "index": position.index, "member": node_id}
        self._node.trace(event, fields)
        self._node.wake()
        return position

    def _record_removal(self, member: Member, cause: _Cause) -> None:
        """Append the record directly after the change, so that it is committed only together with it."""
        old, new = as_document({"Address": member.address}), as_document({"Reason": cause.reason})
        change = AdminChange(
            "member", "remove", member.name, member.node_id, old, new, cause.author
        )
        for listener in self._node.events.member_removal_appended:
            listener(change)
