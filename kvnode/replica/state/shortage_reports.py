"""Both ends of a follower's report that it has no space for more data (RC-70).

The leader responds whether it can commit without that follower. If so, the follower *pauses*: it drops
entries before its volume is full. If no quorum is left without the reporting voters, the leader rejects
writes that add data instead, while those voters still have space for the deletes that free them.

A pause only drops messages, so a wrong response costs time but no data. A follower of an older leader never
pauses.
"""

from __future__ import annotations

import math
from functools import partial
from typing import Any, Final, NamedTuple

from kvnode.errors import KvnodeError
from kvnode.features import Feature
from kvnode.ports import Done, Hello
from kvnode.raft.quorum import has_majority
from kvnode.raft.types import NodeId
from kvnode.replica.membership.operation.addresses import AddressBook
from kvnode.replica.methods import Audience, PeerMethod
from kvnode.replica.node import NodeContext

INTERVAL_S: Final = 1.0
VALID_S: Final = 3.0
"""A report and its response expire after this long."""

REPORT_SHORTAGE: Final = PeerMethod(
    "report_shortage", Audience.MEMBERS_OF_LEADER, bool, feature=Feature.SHORTAGE_REPORTS
)


class ShortageReporter:
    """The follower's end: repeats the report while the shortage lasts, and withdraws it afterwards."""

    def __init__(self, node: NodeContext, book: AddressBook) -> None:
        self._node = node
        self._book = book
        self._is_reported = False
        self._due_at = 0.0
        self._excused_term = 0
        self._excused_until = -math.inf

    @property
    def is_excused(self) -> bool:
        """Whether the current leader has recently confirmed that it commits without this node."""
        node = self._node
        return node.raft.term == self._excused_term and node.scheduler.time() < self._excused_until

    def poll(self, *, is_short: bool) -> None:
        """Send a report if one is due."""
        node = self._node
        now = node.scheduler.time()
        leader = node.raft.leader_id
        is_due = is_short != self._is_reported or (is_short and now >= self._due_at)
        if not is_due or leader is None or node.is_leader:
            return
        if REPORT_SHORTAGE.is_known_to(self._book.hello_of(leader)):
            self._is_reported = is_short
            self._due_at = now + INTERVAL_S
            done = partial(self._on_response, node.raft.term)
            node.transport.request(leader, REPORT_SHORTAGE.name, is_short, VALID_S, done)

    def _on_response(self, term: int, is_excused: object, error: KvnodeError | None) -> None:
        if error is None:
            self._excused_term = term
            self._excused_until = self._node.scheduler.time() + (VALID_S if is_excused else 0.0)


class _Report(NamedTuple):
    name: str
    expires_at: float
    last_index: int
    """The end of the leader's log when the report arrived."""


class ShortMembers:
    """The leader's end: tracks the members that have reported a shortage."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._reports: dict[NodeId, _Report] = {}
        node.serve(REPORT_SHORTAGE, self.serve_report)

    @property
    def has_reports(self) -> bool:
        """Whether any member is short of space."""
        return bool(self._reports)

    def __contains__(self, member: NodeId) -> bool:
        """Return whether a member has reported a shortage."""
        return member in self._reports

    def serve_report(self, sender: Hello, is_short: bool, done: Done[Any]) -> None:
        """Record or withdraw a report, and respond whether the sender may pause."""
        raft = self._node.raft
        previous = self._reports.pop(sender.node_id, None)
        if is_short:
            expires_at = self._node.scheduler.time() + VALID_S
            self._reports[sender.node_id] = _Report(sender.name, expires_at, raft.log.last_index)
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
        if not self._reports and not node.quorum_refusal:
            return
        now = node.scheduler.time()
        self._reports = {
            member: report
            for member, report in self._reports.items()
            if node.is_leader and now < report.expires_at
        }
        voters = node.raft.membership.voters
        names = sorted(report.name for member, report in self._reports.items() if member in voters)
        refusal = ""
        if names and not has_majority(voters, voters.difference(self._reports)):
            refusal = f"the volume is nearly full on {', '.join(names)}, so no quorum has space"
            if not node.quorum_refusal:
                node.trace("quorum_nearly_full", {"members": names})
        node.note_quorum_space(refusal)
