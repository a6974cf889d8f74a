"""Alias checks, whose status is the worst among the checks of another service or node."""

from typing import Final

from kvnode.common.gocompat.go_text import quote
from kvnode.server.agent.checks.results import ProbeResult
from kvnode.server.core.catalog.local_health import LocalHealth
from kvnode.server.core.catalog.ownership import Addressee, Scope
from kvnode.server.core.store.catalog_reads import CatalogReader
from kvnode.server.core.store.encoding.catalog import (
    CLUSTER_NODE,
    CRITICAL,
    PASSING,
    WARNING,
    Check,
    Service,
    fold,
    is_membership_check,
)

_SEVERITY: Final = {CRITICAL: 0, WARNING: 1}


class AliasEvaluator:
    """Evaluates the alias checks of one node. It caches its reads, so use it only briefly."""

    def __init__(self, node: str, local: LocalHealth) -> None:
        self._node = node
        self._local = local
        self._worst: dict[tuple[str, str], list[Check]] = {}

    def evaluate(self, alias: Check, catalog: CatalogReader) -> ProbeResult:
        """Return the result of an alias check.

        Unlike in Consul, the output does not quote that of the failing check, which the alias's readers
        may not be allowed to see.
        """
        node, service_id = alias.definition.alias_node or alias.node, alias.definition.alias_service
        if service_id:
            target = _target(alias, node, catalog)
            if target is None:
                return ProbeResult(
                    CRITICAL, f"Service {service_id} could not be found on node {node}"
                )
            node = target.node
        if catalog.node(node) is None:
            return ProbeResult(CRITICAL, f"Node {node} could not be found")
        own_key = fold(alias.node, alias.check_id)
        checks = [
            check
            for owner in dict.fromkeys(("", service_id))
            for check in self._worst_checks(catalog, node, owner)
            if fold(check.node, check.check_id) != own_key
        ]
        if not checks:
            return ProbeResult(PASSING, "No checks found.")
        worst = min(checks, key=_severity)
        if worst.status not in _SEVERITY:
            return ProbeResult(PASSING, "All checks passing.")
        return ProbeResult(
            worst.status, f"Aliased check {quote(worst.name)} failing: {worst.status}"
        )

    def _worst_checks(self, catalog: CatalogReader, node: str, service_id: str) -> list[Check]:
        """Return the two worst checks of a service or node, because one may be the alias itself."""
        if (node, service_id) not in self._worst:
            checks = catalog.checks_of(node, service_id)
            if fold(node) == fold(self._node):
                # Node-level aliases would depend on each other, and could never recover.
                checks = [
                    self._local.latest(check)
                    for check in checks
                    if not is_membership_check(check.check_id)
                    and (service_id or check.type != "alias")
                ]
            self._worst[node, service_id] = sorted(checks, key=_severity)[:2]
        return self._worst[node, service_id]


def _target(alias: Check, node: str, catalog: CatalogReader) -> Service | None:
    """Return the service that an alias follows, even if one of the two was handed to the cluster."""
    service_id = alias.definition.alias_service
    found = Scope(node, Addressee.NODE).service(catalog, service_id)
    if found is None and node == CLUSTER_NODE and not alias.definition.alias_node:
        own = catalog.service(node, alias.service_id)
        return catalog.service(own.former_node, service_id) if own else None
    return found


def _severity(check: Check) -> int:
    return _SEVERITY.get(check.status, len(_SEVERITY))
