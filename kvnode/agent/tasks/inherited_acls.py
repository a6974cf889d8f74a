"""Keeps an agent's ACL restrictions equal to those of its servers; ``auth.restrictions`` has the rule.

Every server reports its restrictions in its handshake, which precedes its first message. An agent therefore
knows the leader's restrictions before it receives data, or an answer to a request, from that leader.

A server's last report counts until it reports again or is no longer a voter, so silence relaxes nothing. The
reports are saved in the data directory for a restart without a leader. A read replica that is promoted
keeps them, because otherwise a disaster recovery would open the data to everyone.
"""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress
from typing import Final, NamedTuple

import structlog

from kvnode.auth.enforcer import AccessControl
from kvnode.auth.restrictions import STRICTEST, Restrictions, inherit
from kvnode.conditions import Severity, declare
from kvnode.config import Config
from kvnode.disk.atomic_file import read_bounded, write_atomically
from kvnode.disk.files import OsFileSystem
from kvnode.disk.identity import SERVER_ACLS_NAME
from kvnode.errors import KvnodeError, NoLeader
from kvnode.net.cluster_ids import are_different
from kvnode.ports import Hello
from kvnode.replica.replica import Replica

_LOG = structlog.get_logger("kvnode.agent")

FILE: Final = SERVER_ACLS_NAME
_FILE_BYTES_MAX: Final = 1 << 20
RETRY_S: Final = 5.0

_ACL_INHERITED: Final = declare(
    "acl_inherited",
    Severity.WARNING,
    meaning="The node was promoted from a read replica, and still enforces the ACL settings of its former "
    "servers.",
    remedy="Add the ACL settings to its own configuration and to that of each new server, and restart it.",
    is_public=True,
)


class _ServerReport(NamedTuple):
    """The part of a server's handshake that its agents use."""

    mode: str
    closes_bootstrap: bool


class InheritedAcls:
    """Passes the servers' restrictions to this node's ``AccessControl``, and on to its peers."""

    def __init__(self, replica: Replica, config: Config, directory: str) -> None:
        """Load the saved reports, and follow the servers from now on. This call blocks."""
        self._replica = replica
        self._config = config
        self._directory = directory
        self._reports = _load(directory, replica.raft.id)
        """The last report of each server, by node ID."""
        self._unsaved = asyncio.Event()
        self.access: AccessControl | None = None
        """None on a node that neither enables ACLs nor can inherit them."""
        if self._reports or self._is_agent():
            self.access = AccessControl(replica, config)
            self.access.is_known = False
            self._update()
            replica.watch_members(self._update)
            replica.conditions.watch(_ACL_INHERITED, self._describe_promotion)
        else:
            self.access = AccessControl.if_enabled(replica, config)

    def _is_agent(self) -> bool:
        """Whether this node is a read replica, or is configured to join as one."""
        membership, own = self._replica.raft.membership, self._replica.raft.id
        if membership.member(own) is None:
            return self._config.read_replica
        return own in membership.read_replicas

    def _update(self) -> None:
        access, replica = self.access, self._replica
        assert access is not None, "only a node with an AccessControl watches the members"
        self._collect_reports()
        reports = self._reports.values()
        restrictions = inherit(
            self._config, [Restrictions.from_mode(each.mode) for each in reports]
        )
        strictest = inherit(self._config, [STRICTEST])
        # An agent of an earlier version has saved no reports, but may have protected its data itself.
        is_protected = restrictions.denies and not replica.is_new
        is_known = (
            bool(reports) or is_protected or not self._is_agent() or not strictest.acl_enabled
        )
        before, was_known = access.restrictions, access.is_known
        access.is_known = is_known
        access.has_managed_server = any(each.closes_bootstrap for each in reports)
        access.restrict(restrictions)
        if reports and (restrictions != before or not was_known):
            _LOG.info("acl_settings_inherited", acl=restrictions.mode, servers=self._modes())
        if was_known and before.is_weaker_than(restrictions) and replica.raft.leader_id is None:
            # These requests were authorized by restrictions that the servers may have dropped long ago.
            replica.requests.pending.fail_queued(NoLeader)
        transport = replica.node.transport
        transport.hello = transport.hello._replace(
            # An agent that serves no data yet is not a way around any server's ACLs.
            acl_mode=(restrictions if is_known else strictest).mode,
            acl_closes_bootstrap=access.is_bootstrap_closed,
        )

    def _collect_reports(self) -> None:
        replica, raft = self._replica, self._replica.raft
        if raft.id not in raft.membership.read_replicas:
            return
        reports = {}
        # The leader may be missing from the membership of a node that is catching up.
        for node_id in sorted(filter(None, {*raft.membership.voters, raft.leader_id})):
            hello = replica.members.book.hello_of(node_id)
            if hello is not None and not are_different(hello.cluster_id, replica.cluster_id):
                reports[str(node_id)] = _report_of(hello)
            elif node_id in self._reports:
                reports[node_id] = self._reports[node_id]
        if reports and reports != self._reports:
            self._reports = reports
            self._unsaved.set()

    def _modes(self) -> dict[str, str]:
        names = {str(each.node_id): each.name for each in self._replica.raft.membership.members}
        return {names.get(node_id, node_id): each.mode for node_id, each in self._reports.items()}

    def _describe_promotion(self) -> str:
        assert self.access is not None, "only a node with an AccessControl watches the condition"
        mode = self.access.restrictions.mode
        if self._is_agent() or mode == Restrictions.of(self._config).mode:
            return ""
        return (
            f"this server enforces ACL settings ({mode}) that it inherited as a read replica; add them to "
            "the configuration of every server"
        )

    async def run(self) -> None:
        """Save each change of the reports until cancelled."""
        while True:
            await self._unsaved.wait()
            self._unsaved.clear()
            servers = {node_id: each._asdict() for node_id, each in self._reports.items()}
            content = json.dumps({"node_id": self._replica.raft.id, "servers": servers}).encode()
            try:
                await asyncio.to_thread(_save, self._directory, content)
            except KvnodeError:  # the log reports a full or failed volume
                await asyncio.sleep(RETRY_S)
                self._unsaved.set()


def _report_of(hello: Hello) -> _ServerReport:
    mode = hello.acl_mode or Restrictions().mode
    return _ServerReport(
        mode, hello.acl_closes_bootstrap and Restrictions.from_mode(mode).acl_enabled
    )


def _save(directory: str, content: bytes) -> None:
    """Replace the file. If that fails, remove it, so that a restart does not use outdated reports."""
    fs = OsFileSystem()
    try:
        write_atomically(fs, directory, FILE, content)
    except KvnodeError:
        with suppress(KvnodeError):
            fs.unlink(f"{directory}/{FILE}")
        raise


def _load(directory: str, node_id: str) -> dict[str, _ServerReport]:
    """Return the saved reports, or none if they are unreadable or belong to an earlier incarnation."""
    fs, path = OsFileSystem(), f"{directory}/{FILE}"
    if not fs.exists(path):
        return {}
    try:
        saved = json.loads(read_bounded(fs, path, _FILE_BYTES_MAX))
        servers = saved["servers"] if saved["node_id"] == node_id else {}
        return {
            server: _ServerReport(str(each["mode"]), bool(each["closes_bootstrap"]))
            for server, each in servers.items()
        }
    except (KvnodeError, ValueError, LookupError, TypeError, AttributeError) as error:
        _LOG.warning("inherited_acls_unreadable", path=path, error=str(error))
        return {}
