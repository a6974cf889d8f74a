"""Logs what happens to applications: status changes of checks, automatic deregistrations and lost locks.

Every node applies every entry, some again after a restart. Only the process that appended an entry as the
leader logs its effects, even if it has stepped down since. A line therefore appears once in the cluster, or
not at all if that process ends before it applies the entry.
"""

import re
from collections import defaultdict, deque
from collections.abc import Callable, Hashable
from typing import Any, Final

from kvnode.common.process.line_budget import LineBudget
from kvnode.server.core.catalog.status_reasons import status_reason
from kvnode.server.core.raft.types import Index, Term
from kvnode.server.core.store.encoding.catalog import Check, Service
from kvnode.server.core.store.encoding.records import DELETE, Session
from kvnode.server.replication.replica.node import NodeContext

PERIOD_S: Final = 60.0
FIELD_LENGTH_MAX: Final = 256
_TERMS_MAX: Final = 8
_URL: Final = re.compile(r"[a-zA-Z]{0,16}://\S+")
_UUID: Final = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_SESSION: Final = "<session>"


class ApplicationLog:
    """Turns the store's notifications into log lines, with a separate budget for each event."""

    def __init__(self, node: NodeContext, expiry_reason: Callable[[str], str | None]) -> None:
        """``expiry_reason`` returns why this node has proposed to destroy a session, if it has."""
        self._node = node
        self._expiry_reason = expiry_reason
        self._terms: deque[Term] = deque(maxlen=_TERMS_MAX)
        """The latest terms in which this process was the leader."""
        self._budgets: defaultdict[str, LineBudget] = defaultdict(LineBudget)
        self._period_end = 0.0

    def leader_changed(self, _leader: object) -> None:
        """Record the term if this node leads it."""
        if self._node.is_leader:
            self._terms.append(self._node.raft.term)

    def status_changed(
        self, index: int, check: Check, previous: str, is_registration: bool
    ) -> None:
        """Log a ``StatusChange``."""
        if not self._has_appended(index):
            return
        self._write(
            "check_status_changed",
            {
                "service": check.service_name,
                "instance": check.service_id,
                "catalog_node": check.node,
                "check": check.check_id,
                "previous": previous,
                "status": check.status,
                "reason": status_reason(check, is_registration=is_registration),
                "index": index,
            },
            check.service_name or check.node,
            (check.node, check.check_id),
        )

    def service_evicted(self, index: int, service: Service, reason: str) -> None:
        """Log a ``ServiceEvicted``."""
        if self._has_appended(index):
            self.deregistered(index, service, reason)

    def deregistered(self, index: int, service: Service, reason: str) -> None:
        """Log that this node has removed an instance without a client's request."""
        self._write(
            "service_deregistered",
            {
                "service": service.name,
                "instance": service.service_id,
                "catalog_node": service.node,
                "reason": reason,
                "index": index,
            },
            service.name,
            (service.node, service.service_id),
        )

    def lock_ended(self, index: int, key: bytes, session: Session, locks: int, reason: str) -> None:
        """Log a ``LockEnded``, unless a client has destroyed the session."""
        cause = reason or self._expiry_reason(session.session_id)
        if not cause or not self._has_appended(index):
            return
        name = key.decode("utf-8", "replace").replace(session.session_id, _SESSION)
        self._write(
            "lock_lost",
            {
                "key": name,
                "session_name": session.name,
                "catalog_node": session.node,
                "reason": cause,
                "effect": "deleted" if session.behavior == DELETE else "released",
                "locks": locks,
                "index": index,
            },
            name.rpartition("/")[0].partition("/")[0],
            name,
        )

    def maintain(self, now: float) -> None:
        """End the period if it is over."""
        if now >= self._period_end:
            self.end_period()

    def end_period(self) -> None:
        """Log what the budgets have withheld or dropped, and renew them."""
        while self._budgets:
            event, budget = self._budgets.popitem()
            for fields in budget.withheld.values():
                self._node.trace(event, fields)
            if budget.dropped:
                self._node.trace("log_lines_dropped", {"kind": event, "lines": budget.dropped})

    def _has_appended(self, index: int) -> bool:
        node = self._node
        return node.raft.log.term_at(Index(index - node.store.meta.index_offset)) in self._terms

    def _write(self, event: str, fields: dict[str, Any], group: str, subject: Hashable) -> None:
        """Log a line unless its ``LineBudget`` for this group and subject is exhausted."""
        if not self._budgets:
            self._period_end = self._node.scheduler.time() + PERIOD_S
        fields = {
            name: self._redacted(value) if isinstance(value, str) else value
            for name, value in fields.items()
        }
        # Names can be long, so the budget retains only their hashes.
        if self._budgets[event].admit(hash(group), hash(subject), fields):
            self._node.trace(event, fields)

    def _redacted(self, text: str) -> str:
        """Shorten a name that a client chose, and remove URLs and the IDs of existing sessions from it."""
        find = self._node.store.session
        text = text[: 2 * FIELD_LENGTH_MAX]
        text = _UUID.sub(lambda match: _SESSION if find(match[0]) else match[0], text)
        if "://" in text:
            text = _URL.sub("<url>", text)
        return text[:FIELD_LENGTH_MAX]
