"""Collects the settings of all members, for ``GET /settings``."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from kvnode.errors import KvnodeError
from kvnode.features import Feature
from kvnode.ports import Done
from kvnode.raft.types import Member
from kvnode.replica.methods import Audience, PeerMethod
from kvnode.replica.node import NodeContext

SETTINGS: Final = PeerMethod(
    "settings", Audience.MEMBERS, None, str, feature=Feature.SETTINGS_QUERY
)
_TIMEOUT_S: Final = 3.0


class SettingsReport(NamedTuple):
    """One member's response."""

    name: str
    is_server: bool
    document: str
    """A JSON object, or empty after an error."""
    error: str


class MemberSettings:
    """Serves this node's settings to its peers, and requests theirs."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self.describe: Callable[[], str] = lambda: "{}"
        """Returns this node's settings as JSON. The agent sets it, because it knows those in effect."""
        node.serve(SETTINGS, lambda _sender, _payload, done: done(self.describe(), None))

    def query(self, done: Done[list[SettingsReport]]) -> None:
        """Request every member's settings. A member that does not respond is reported with an error."""
        node = self._node
        membership = node.raft.membership
        others = [member for member in membership.members if member.node_id != node.raft.id]
        reports: list[SettingsReport] = []

        def on_response(member: Member, document: str | None, error: KvnodeError | None) -> None:
            is_server = member.node_id not in membership.read_replicas
            reports.append(SettingsReport(member.name, is_server, document or "", str(error or "")))
            if len(reports) > len(others):
                done(sorted(reports), None)

        node.scheduler.call_soon(on_response, node.own_member(), self.describe(), None)
        for member in others:
            respond = partial(on_response, member)
            node.peers.call(member.node_id, SETTINGS, None, _TIMEOUT_S, respond)
