"""Reports the ways around this node's ACLs: an open peer port, and members with weaker ACL settings.

Each node authorizes the requests of its own clients, and its peers trust it. The ACLs of a cluster are
therefore only as strict as those of its weakest member, and of any host that can join.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

import structlog
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from kvnode.auth.enforcer import AccessControl
from kvnode.auth.restrictions import POLICIES, Restrictions
from kvnode.conditions import Conditions, Severity, declare
from kvnode.config import Config
from kvnode.features import RELEASES, Feature
from kvnode.replica.facade import MemberStatus
from kvnode.transport.secret import PeerSecrets

_LOG = structlog.get_logger("kvnode.agent")

POLL_S: Final = 2.0
_PARTIAL_PROTECTION: Final = (
    "acl_protect_sessions does not yet cover a lock that is acquired while the request to destroy or use its "
    "session is in flight; upgrade all members and finalize the upgrade"
)
_WEAKER_MEMBERS: Final = (
    "members with weaker ACL settings than this node: {}; the log event "
    "member_acl_weaker names them"
)
_UNKNOWN_MEMBERS: Final = (
    "members whose version does not report its ACL settings: {}; the log event "
    "member_acl_unknown names them"
)
_OPEN_PORT: Final = (
    "ACLs are enabled, but any host that reaches the peer port can join the cluster and read and write all "
    "data; set --peer-secret-file, or require TLS between nodes"
)

_PEER_PORT: Final = declare(
    "peer_port",
    Severity.WARNING,
    meaning="ACLs are enabled, but the peer port requires neither a secret nor TLS.",
    remedy="See docs/operations/tls.md.",
    is_public=True,
)
_SESSION_PROTECTION: Final = declare(
    "session_protection",
    Severity.WARNING,
    meaning="The feature level is too low for all of acl_protect_sessions.",
    remedy="See docs/operations/upgrades.md.",
    is_public=True,
)
_ACL_WEAKER: Final = declare(
    "acl_weaker",
    Severity.WARNING,
    meaning="Some members have weaker ACL settings than this node.",
    remedy="Give every member the same ACL settings.",
    is_public=True,
)
_ACL_UNKNOWN: Final = declare(
    "acl_unknown",
    Severity.WARNING,
    meaning="Some members run a version that does not report its ACL settings.",
    remedy="Check their ACL settings, or upgrade them.",
    is_public=True,
)


class Bypasses(NamedTuple):
    """The current findings. All are empty on a node without ACLs."""

    is_port_open: bool = False
    weaker: tuple[tuple[str, str], ...] = ()
    """The name and ACL mode of each member with weaker settings."""
    unknown: tuple[tuple[str, str], ...] = ()
    """The name and version of each member that does not report its settings."""
    is_protection_partial: bool = False
    """Whether ``acl_protect_sessions`` is set, but the cluster's feature level is too low for all of it."""


class AclBypassMonitor(Collector):
    """Shows the findings in the log, as conditions and as metrics."""

    def __init__(
        self,
        config: Config,
        secrets: Callable[[], PeerSecrets],
        members: Callable[[], Sequence[MemberStatus]],
        level: Callable[[], int],
        access: AccessControl | None = None,
    ) -> None:
        """The restrictions of ``access`` replace those of ``config``, because an agent inherits some."""
        self._access = access
        self._config = config
        self._secrets = secrets
        self._members = members
        self._level = level
        self._logged = Bypasses()

    def _own(self) -> Restrictions:
        return self._access.restrictions if self._access else Restrictions.of(self._config)

    def find(self) -> Bypasses:
        """Evaluate the current peer secret and members. Members that were never connected are skipped."""
        config, own = self._config, self._own()
        if not own.acl_enabled:
            return Bypasses()
        weaker, unknown = [], []
        for member in self._members():
            mode = "off" if member.version == RELEASES[0] else member.acl_mode  # 0.1.0 has no ACLs
            if mode.partition("+")[0] in ("off", *POLICIES):
                if Restrictions.from_mode(mode).is_weaker_than(own):
                    weaker.append((member.name, mode))
            elif member.version:
                unknown.append((member.name, member.version))
        has_tls = bool(config.tls_cert_file) and config.tls_peers == "require"
        is_port_open = not has_tls and self._secrets().none_accepted
        # A node is at level 0 until it has joined, and a cluster at that level has no tokens to keep apart.
        is_partial = (
            own.acl_protect_sessions and 0 < self._level() < Feature.SESSION_PROTECTION.level
        )
        return Bypasses(is_port_open, tuple(weaker), tuple(unknown), is_partial)

    def report_to(self, conditions: Conditions) -> None:
        """Register the findings as conditions. They are public, so their messages name no member."""
        conditions.watch(_PEER_PORT, lambda: _OPEN_PORT if self.find().is_port_open else "")
        conditions.watch(
            _SESSION_PROTECTION,
            lambda: _PARTIAL_PROTECTION if self.find().is_protection_partial else "",
        )
        conditions.watch(_ACL_WEAKER, lambda: _with_count(_WEAKER_MEMBERS, self.find().weaker))
        conditions.watch(_ACL_UNKNOWN, lambda: _with_count(_UNKNOWN_MEMBERS, self.find().unknown))

    def log_changes(self) -> None:
        """Log each finding that the previous call did not have."""
        before, bypasses = self._logged, self.find()
        self._logged = bypasses
        if bypasses.is_port_open and not before.is_port_open:
            _LOG.warning("peer_port_unprotected", detail=_OPEN_PORT)
        if bypasses.is_protection_partial and not before.is_protection_partial:
            _LOG.warning("session_protection_partial", detail=_PARTIAL_PROTECTION)
        for name, mode in sorted({*bypasses.weaker} - {*before.weaker}):
            _LOG.warning(
                "member_acl_weaker",
                member=name,
                member_acl=mode,
                own_acl=self._own().mode,
                advice="its clients bypass this node's ACLs; give every member the same ACL settings",
            )
        for name, version in sorted({*bypasses.unknown} - {*before.unknown}):
            _LOG.warning(
                "member_acl_unknown",
                member=name,
                version=version,
                advice="this version does not report its ACL settings; check them, or upgrade the member",
            )

    async def run(self) -> None:
        """Log new findings until cancelled."""
        while self._access is not None:
            self.log_changes()
            await asyncio.sleep(POLL_S)

    def collect(self) -> Iterator[Metric]:
        """Yield the two gauges. Both are 0 on a node without ACLs."""
        bypasses = self.find()
        yield GaugeMetricFamily(
            "kvnode_acl_peer_port_unprotected",
            "1 if ACLs are enabled and the peer port requires neither a secret nor TLS.",
            value=bypasses.is_port_open,
        )
        yield GaugeMetricFamily(
            "kvnode_acl_weaker_members",
            "Members whose ACL settings are weaker than this node's.",
            value=len(bypasses.weaker),
        )


def _with_count(message: str, members: Sequence[object]) -> str:
    return message.format(len(members)) if members else ""
