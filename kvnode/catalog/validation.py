"""Validates a node, service or check on its own: the sizes of its fields, and reserved IDs."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvnode import limits
from kvnode.feature_levels import as_written
from kvnode.gocompat.go_text import quote
from kvnode.store.encoding.catalog import Check, Node, Record, Service, fold, is_membership_check
from kvnode.store.encoding.results import pack

NODE_MAINTENANCE: Final = "_node_maintenance"
"""The ID of the check that puts a node into maintenance mode."""
SERVICE_MAINTENANCE: Final = "_service_maintenance:"
"""The prefix of the ID of the check that puts a service into maintenance mode. The service ID follows."""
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
        ValueError: A field exceeds its limit, or a check has a reserved ID.
    """
    match record:
        case Node():
            _validate_node(record)
        case Service():
            _validate_service(record)
        case Check():
            _validate_check(record)
    limits.CATALOG_RECORD.check(encoded_size(record))


def encoded_size(record: Record) -> int:
    """Return the number of bytes that the fields of a record take in the store."""
    return len(pack(as_written(record)))


def validate_tags(tags: Sequence[str]) -> None:
    """Raise ``LimitError`` if there are too many tags, or if they are too large together."""
    limits.TAGS.check(len(tags))
    limits.TAGS_SIZE.check_text("".join(tags))


def _validate_node(node: Node) -> None:
    limits.NAME.check_text(node.name)
    limits.ADDRESS.check_text(node.address)
    limits.TAGGED_ADDRESSES.check(len(node.tagged_addresses))
    limits.NODE_META_PAIRS.check(len(node.meta))


def _validate_service(service: Service) -> None:
    for name in (service.node, service.service_id, service.name):
        limits.NAME.check_text(name)
    limits.ADDRESS.check_text(service.address)
    limits.TAGGED_ADDRESSES.check(len(service.tagged_addresses))
    validate_tags(service.tags)
    limits.SERVICE_META_PAIRS.check(len(service.meta))
    for key, value in service.meta:
        limits.SERVICE_META_KEY.check_text(key)
        limits.SERVICE_META_VALUE.check_text(value)


def _validate_check(check: Check) -> None:
    limits.NAME.check_text(check.node)
    limits.NAME.check_text(check.service_id)
    limits.NAME.check_text(check.definition.alias_node)
    limits.NAME.check_text(check.definition.alias_service)
    limits.CHECK_NAME.check_text(check.check_id)
    limits.CHECK_NAME.check_text(check.name)
    limits.CHECK_HEADERS.check(sum(len(values) or 1 for _, values in check.definition.header))
    _validate_owner(check)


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
