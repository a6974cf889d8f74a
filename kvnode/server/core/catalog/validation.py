"""Validates a node, service or check on its own: its size, its names, and reserved IDs."""

from typing import Final

from kvnode.common import limits
from kvnode.common.gocompat.go_text import quote
from kvnode.server.core.feature_levels import as_written
from kvnode.server.core.store.encoding.catalog import (
    NODE_MAINTENANCE,
    SERVICE_MAINTENANCE,
    Check,
    Node,
    Record,
    Service,
    fold,
    is_membership_check,
)
from kvnode.server.core.store.encoding.results import packed_size

WEIGHT_MAX: Final = 65535
"""The largest weight that fits into an SRV record."""


def effective_weights(service: Service) -> tuple[int, int]:
    """Return a service's weights, or the defaults if they are invalid, as Consul's catalog does.

    Go clients send 0 and 0 for weights that are not set, and earlier releases stored that.
    """
    passing, warning = service.weights
    return service.weights if 1 <= passing <= WEIGHT_MAX and 0 <= warning <= WEIGHT_MAX else (1, 1)


def validate(record: Record) -> None:
    """Validate a record that a client wants to write.

    Raises:
        ValueError: The record or a name exceeds its limit, or a check has a reserved ID.
    """
    size = encoded_size(record)
    if size > limits.NAME.maximum:  # otherwise no name can be too long
        _validate_names(record)
    if isinstance(record, Check):
        _validate_owner(record)
    limits.CATALOG_RECORD.check(size)


def encoded_size(record: Record) -> int:
    """Return the number of bytes that the fields of a record take in the store."""
    return packed_size(as_written(record))


def _validate_names(record: Record) -> None:
    match record:
        case Node():
            limits.NAME.check_text(record.name)
        case Service():
            for name in (record.node, record.service_id, record.name):
                limits.NAME.check_text(name)
        case Check():
            limits.NAME.check_text(record.node)
            limits.NAME.check_text(record.service_id)
            limits.NAME.check_text(record.definition.alias_node)
            limits.NAME.check_text(record.definition.alias_service)
            limits.CHECK_NAME.check_text(record.check_id)
            limits.CHECK_NAME.check_text(record.name)


def _validate_owner(check: Check) -> None:
    """Reject a reserved check ID on a check of a different owner.

    The owner of a check decides which permission writes it. A service that could own the node's maintenance
    check would make the node look as if it were in maintenance already, so maintenance would have no effect.
    """
    check_id = fold(check.check_id)
    if check.service_id and (
        is_membership_check(check.check_id) or check_id == fold(NODE_MAINTENANCE)
    ):
        raise ValueError(f"the ID {quote(check.check_id)} is reserved for a check of the node")
    is_own = bool(check.service_id) and check_id == fold(SERVICE_MAINTENANCE + check.service_id)
    if check_id.startswith(fold(SERVICE_MAINTENANCE)) and not is_own:
        raise ValueError(
            f"the ID {quote(check.check_id)} is reserved for a check of the service that it names"
        )
