"""Reports the ways around this node's ACLs: an open peer port, and members with weaker ACL settings.

Each node authorizes the requests of its own clients, and its peers trust it. The ACLs of a cluster are
therefore only as strict as those of its weakest member, and of any host that can join.
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

import structlog
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from kvnode.common.conditions import Conditions, Severity, declare
from kvnode.server.api.auth.enforcer import AccessControl
from kvnode.server.api.auth.restrictions import POLICIES, Restrictions
from kvnode.server.config import Config
from kvnode.server.config.protections import has_peer_tls, is_loopback
from kvnode.server.replication.replica.facade import MemberStatus
from kvnode.server.replication.transport.secret import PeerSecrets

_LOG = structlog.get_logger("kvnode.agent")

POLL_S: Final = 2.0
_WEAKER_MEMBERS: Final = (
    "members with weaker ACL settings than this node: {}; the log event "
    "member_acl_weaker names them"
)
_OPEN_PORT: Final = (
    "ACLs are enabled, but any host that reaches the peer port can join the cluster and read and write all "
    "data; give every node a peer secret and then remove allow-none, or require TLS between nodes"
)

_PEER_PORT: Final = declare(
    "peer_port",
    Severity.WARNING,
    meaning="ACLs are enabled, but the peer port accepts other hosts without a secret or TLS.",
    remedy="See docs/operations/tls.md.",
    is_public=True,
)
_ACL_WEAKER: Final = declare(
    "acl_weaker",
    Severity.WARNING,
    meaning="Some members have weaker ACL settings than this node.",
    remedy="Give every member the same ACL settings.",
    is_public=True,
)


class Bypasses(NamedTuple):
    """The current findings. All are empty on a node without ACLs."""

    is_port_open: bool = False
    weaker: tuple[tuple[str, str], ...] = ()
    """The name and ACL mode of each member with weaker settings."""


class AclBypassMonitor(Collector):
    """Shows the findings in the log, as conditions and as metrics."""

    def __init__(
        self,
        config: Config,
        secrets: Callable[[], PeerSecrets],
        members: Callable[[], Sequence[MemberStatus]],
        access: AccessControl | None = None,
    ) -> None:
        """The restrictions of ``access`` replace those of ``config``, because an agent inherits some."""
        self._access = access
        self._config = config
        self._secrets = secrets
        self._members = members
        self._logged = Bypasses()

    def _own(self) -> Restrictions:
        return self._access.restrictions if self._access else Restrictions.of(self._config)

    def find(self) -> Bypasses:
        """Evaluate the current peer secret and members. Members that were never connected are skipped."""
        config, own = self._config, self._own()
        if not own.acl_enabled:
            return Bypasses()
        weaker = [
            (member.name, member.acl_mode)
            for member in self._members()
            if member.acl_mode.partition("+")[0] in ("off", *POLICIES)
            and Restrictions.from_mode(member.acl_mode).is_weaker_than(own)
        ]
        is_closed = has_peer_tls(config) or is_loopback(config.bind)
        return Bypasses(not is_closed and self._secrets().none_accepted, tuple(weaker))

    def report_to(self, conditions: Conditions) -> None:
        """Register the findings as conditions. They are public, so their messages name no member."""
        conditions.watch(_PEER_PORT, lambda: _OPEN_PORT if self.find().is_port_open else "")
        conditions.watch(_ACL_WEAKER, self._describe_weaker)

    def _describe_weaker(self) -> str:
        weaker = self.find().weaker
        return _WEAKER_MEMBERS.format(len(weaker)) if weaker else ""

    def log_changes(self) -> None:
        """Log each finding that the previous call did not have."""
        before, bypasses = self._logged, self.find()
        self._logged = bypasses
        if bypasses.is_port_open and not before.is_port_open:
            _LOG.warning("peer_port_unprotected", detail=_OPEN_PORT)
        for name, mode in sorted({*bypasses.weaker} - {*before.weaker}):
            _LOG.warning(
                "member_acl_weaker",
                member=name,
                member_acl=mode,
                own_acl=self._own().mode,
                advice="its clients bypass this node's ACLs; give every member the same ACL settings",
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
            "1 if ACLs are enabled and the peer port accepts other hosts without a secret or TLS.",
            value=bypasses.is_port_open,
        )
        yield GaugeMetricFamily(
            "kvnode_acl_weaker_members",
            "Members whose ACL settings are weaker than this node's.",
            value=len(bypasses.weaker),
        )
