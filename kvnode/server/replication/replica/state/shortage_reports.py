"""Both ends of a follower's report that it has no space for more data (RC-70).

The leader responds whether it can commit without that follower. If so, the follower *pauses*: it drops
entries before its volume is full. If no quorum is left without the reporting voters, the leader rejects
writes that add data instead, while those voters still have space for the deletes that free them.

A pause only drops messages, so a wrong response costs time but no data.
"""

from typing import Final, NamedTuple

from kvnode.errors import KvnodeError
from kvnode.server.core.raft.quorum import has_majority
from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.methods import Audience, PeerMethod
from kvnode.server.replication.replica.node import NodeContext

INTERVAL_S: Final = 1.0
VALID_S: Final = 3.0
"""A report and its response expire after this long."""

REPORT_SHORTAGE: Final = PeerMethod("report_shortage", Audience.MEMBERS_OF_LEADER, bool, bool)


class ShortageReporter:
    """The follower's end: repeats the report while the shortage lasts, and withdraws it afterwards."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._is_reported = False
        self._due_at = 0.0
        self._term = 0
        """The term of the latest report."""
        self._is_excused = False
        self._expires_at = 0.0

    @property
    def is_excused(self) -> bool:
        """Whether the latest response was that the cluster commits without this node.

        It outlasts an election, because the new leader would otherwise send its whole backlog first.
        """
        return self._is_excused

    def poll(self, *, is_short: bool) -> None:
        """Send a report if one is due, and let the latest response expire."""
        node = self._node
        leader = node.raft.leader_id
        if leader is None or not (is_short or self._is_reported):
            return
        now = node.scheduler.time()
        if node.is_leader:
            self._is_excused = False
            return
        if node.raft.term != self._term:
            self._term = node.raft.term
            self._due_at = now
            self._expires_at = now + VALID_S
        if now >= self._expires_at:
            self._is_excused = False
        if is_short != self._is_reported or now >= self._due_at:
            self._is_reported = is_short
            self._due_at = now + INTERVAL_S
            node.peers.call(leader, REPORT_SHORTAGE, is_short, VALID_S, self._on_response)

    def _on_response(self, is_excused: bool | None, error: KvnodeError | None) -> None:
        if error is None:
            self._is_excused = is_excused is True
            self._expires_at = self._node.scheduler.time() + VALID_S


class _ReceivedShortage(NamedTuple):
    name: str
    expires_at: float
    last_index: int
    """The end of the leader's log when the report arrived."""


class ShortMembers:
    """The leader's end: tracks the members that have reported a shortage."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._reports: dict[NodeId, _ReceivedShortage] = {}
        node.serve(REPORT_SHORTAGE, self.serve_report)

    @property
    def has_reports(self) -> bool:
        """Whether any member is short of space."""
        return bool(self._reports)

    def __contains__(self, member: NodeId) -> bool:
        """Return whether a member has reported a shortage."""
        return member in self._reports

    def serve_report(self, sender: Hello, is_short: bool, done: Done[bool]) -> None:
        """Record or withdraw a report, and respond whether the sender may pause."""
        raft = self._node.raft
        previous = self._reports.pop(sender.node_id, None)
        if is_short:
            expires_at = self._node.scheduler.time() + VALID_S
            self._reports[sender.node_id] = _ReceivedShortage(
                sender.name, expires_at, raft.log.last_index
            )
        self.review()
        # A voter whose disk hangs is reachable too, so the others must also have made progress.
        goal = previous.last_index if previous else 0
        others = raft.reachable() - self._reports.keys()
        working = frozenset(n for n in others if n == raft.id or raft.match_index(n) >= goal)
        voters = raft.membership.voters
        done(is_short and (sender.node_id not in voters or has_majority(voters, working)), None)

    def review(self) -> None:
        """Drop expired reports, and publish whether a quorum still has space."""
        node = self._node
        if not self._reports and not node.short_voters:
            return
        now = node.scheduler.time()
        self._reports = {
            member: report
            for member, report in self._reports.items()
            if node.is_leader and now < report.expires_at
        }
        voters = node.raft.membership.voters
        names = sorted(report.name for member, report in self._reports.items() if member in voters)
        if has_majority(voters, voters.difference(self._reports)):
            names = []
        if names and not node.short_voters:
            node.trace("quorum_nearly_full", {"members": names})
        node.note_quorum_space(names)
