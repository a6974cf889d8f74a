"""The records of the catalog: nodes, services and checks.

As in Consul, names are case-preserving, and lookups ignore ASCII case. A raw key is a table byte
followed by lowercased names joined with NUL, which names cannot contain, so rows sort in the order in
which Consul lists them. A record is its mark, a version and the fields in a self-describing format
(``results.pack``). Append new fields at the end, with a default, so that older records remain readable.
"""

import re
from struct import Struct
from typing import Any, Final

from kvnode.errors import CorruptLog
from kvnode.server.core.feature_levels import as_written
from kvnode.server.core.store.encoding.catalog_types import CRITICAL as CRITICAL
from kvnode.server.core.store.encoding.catalog_types import NO_DEFINITION as NO_DEFINITION
from kvnode.server.core.store.encoding.catalog_types import AnyRecord as AnyRecord
from kvnode.server.core.store.encoding.catalog_types import Check as Check
from kvnode.server.core.store.encoding.catalog_types import CheckDefinition as CheckDefinition
from kvnode.server.core.store.encoding.catalog_types import Node as Node
from kvnode.server.core.store.encoding.catalog_types import Pairs as Pairs
from kvnode.server.core.store.encoding.catalog_types import Record as Record
from kvnode.server.core.store.encoding.catalog_types import Service as Service
from kvnode.server.core.store.encoding.records import (
    BOUND,
    CHECKS,
    MARK_BYTES,
    NODES,
    SERVICES,
    Session,
    marked,
    named,
)
from kvnode.server.core.store.encoding.results import pack, packed_items, unpack
from kvnode.server.core.store.encoding.validation import (
    Builder,
    builder,
)

NODE_INDEX: Final = "nodes"
SERVICE_INDEX: Final = "services"
CHECK_INDEX: Final = "checks"
EXTINCTION_INDEX: Final = "service_last_extinction"
"""Name of the index at which a service most recently lost its last instance."""

PASSING: Final = "passing"
WARNING: Final = "warning"
MEMBER_CHECK: Final = "serfHealth"
"""The check that every member has, and that sessions are bound to by default."""
UNREACHABLE_CHECK: Final = "_node_unreachable"
"""A critical check that a member has only while the leader cannot reach it. No session is bound to it."""
MEMBER_LOST: Final = "Agent not live or unreachable"
"""The output of both checks of an unreachable member, even while ``MEMBER_CHECK`` is still passing."""
MEMBER_SERVICE: Final = "consul"
"""Name and ID of the service that is registered for every member."""
CLUSTER_NODE: Final = "_cluster"
"""The node of the services and sessions that belong to the cluster as a whole."""
MAINTENANCE: Final = "maintenance"
"""The type of the critical check that exists during maintenance mode."""
NODE_MAINTENANCE: Final = "_node_maintenance"
"""The ID of the check that puts a node into maintenance mode."""
SERVICE_MAINTENANCE: Final = "_service_maintenance:"
"""The prefix of the ID of the check that puts a service into maintenance mode. The service ID follows."""
TTL_EXPIRED: Final = "TTL expired"
"""The start of the output of a check whose TTL has passed."""
HTTP_STATUS: Final = re.compile(r"HTTP \w+ \S+: ([0-9]{3}) ")
"""The start of the output of an HTTP probe that got a response. Applying an entry depends on it."""

VERSION: Final = 1
_BODY_START: Final = bytes((VERSION,))

DECODED_BYTES_MAX: Final = 4 * 1024 * 1024
"""Total encoded size of the records in ``DecodedRows``. Decoded, they take about five times as much
memory.
"""

_ID_HEAD: Final = Struct(f"<{MARK_BYTES + 7}xI")
"""The start of a node record: mark, version, tuple tag and size, string tag, and the length of the ID."""

_INDEXES_AT: Final[dict[type, int]] = {
    kind: kind._fields.index("create_index") for kind in (Node, Service, Check)
}


_FIELDS_AT: Final = MARK_BYTES + 1
_NAME: Final = Service._fields.index("name")
_STATUS: Final = Check._fields.index("status")
_OUTPUT: Final = Check._fields.index("output")
_SERVICE_NAME: Final = Check._fields.index("service_name")


def with_indexes[R: Record](record: R, create_index: int, modify_index: int) -> R:
    """Return a record with other indexes."""
    return _with_two(record, _INDEXES_AT[type(record)], create_index, modify_index)


def with_service(check: Check, service: Service) -> Check:
    """Return a check with copies of its service's name and tags."""
    return _with_two(check, _SERVICE_NAME, service.name, service.tags)


def with_result(check: Check, status: str, output: str) -> Check:
    """Return a check with another status and output."""
    fields: list[object] = list(check)
    fields[_STATUS], fields[_OUTPUT] = status, output
    return named(Check, tuple(fields))


def _with_two[R: Record](record: R, at: int, first: object, second: object) -> R:
    """Replace two adjacent fields. ``_replace`` takes several times as long."""
    fields: list[object] = list(record)
    fields[at], fields[at + 1] = first, second
    return named(type(record), tuple(fields))


def is_unchanged(wanted: Record, found: Record) -> bool:
    """Whether two records of the same kind are equal apart from their indexes."""
    at = _INDEXES_AT[type(found)]
    return wanted[:at] == found[:at] and wanted[at + 2 :] == found[at + 2 :]


def fold(*names: str) -> bytes:
    """Lowercase the ASCII letters of the names and join them with NUL, for use in a raw key."""
    joined = "\0".join(names)
    if joined.isascii():  # compiled code has primitives for these calls
        return joined.lower().encode()
    return joined.encode("utf-8", "surrogateescape").lower()


_MEMBERSHIP_CHECKS: Final = frozenset({fold(MEMBER_CHECK), fold(UNREACHABLE_CHECK)})


def is_membership_check(check_id: str) -> bool:
    """Whether the leader maintains this check for members. The agent API neither lists nor changes it."""
    return fold(check_id) in _MEMBERSHIP_CHECKS


def is_outage_marker(check: Check) -> bool:
    """Whether a check exists only while it is critical: during maintenance, or for an unreachable member."""
    return check.is_local and (check.type == MAINTENANCE or check.check_id == UNREACHABLE_CHECK)


def maintenance_check(node: str, service_id: str, reason: str) -> Check:
    """Return the check that puts a service into maintenance mode, or the node if the ID is empty."""
    return Check(
        node,
        SERVICE_MAINTENANCE + service_id if service_id else NODE_MAINTENANCE,
        f"{'Service' if service_id else 'Node'} Maintenance Mode",
        CRITICAL,
        reason,
        service_id=service_id,
        type=MAINTENANCE,
        is_local=True,
    )


def affects_services(node: str, check_id: str) -> bool:
    """Whether a check without a service counts toward the health of its node's services.

    On the cluster's node it is one application's check, which must not fail the services of all others.
    """
    return fold(node) != fold(CLUSTER_NODE) or fold(check_id) == fold(MEMBER_CHECK)


def is_expired(check: Check) -> bool:
    """Whether a check is critical because it was not updated within its TTL."""
    return check.status == CRITICAL and check.output.startswith(TTL_EXPIRED)


def node_key(node: str) -> bytes:
    """Raw key of a node."""
    return NODES + fold(node)


def service_key(node: str, service_id: str) -> bytes:
    """Raw key of a service."""
    return SERVICES + fold(node, service_id)


def check_key(node: str, check_id: str) -> bytes:
    """Raw key of a check."""
    return CHECKS + fold(node, check_id)


def checks_of(session: Session) -> tuple[str, ...]:
    """Return the IDs of all checks that a session is bound to."""
    return (*session.node_checks, *[name for name, _ in session.service_checks])


def bound_keys(session: Session) -> set[bytes]:
    """Raw keys of the rows that bind a session to its node and its checks."""
    end = b"\0" + session.session_id.encode("ascii")
    return {BOUND + fold(session.node, check) + end for check in ("", *checks_of(session))}


def encode_record(raw: bytes, record: Record) -> bytes:
    """Encode a node, service or check.

    Raises:
        TypeError, ValueError: A field has a type that cannot be stored.
    """
    return marked(raw, _BODY_START, pack(as_written(record)))


def folded_id(record: bytes) -> bytes:
    """Return the lowercased ID from a node record without decoding the other fields."""
    begin = _ID_HEAD.size
    return record[begin : begin + _ID_HEAD.unpack_from(record)[0]].lower()


def packed_name_and_tags(record: bytes) -> bytes:
    """Return the name and the tags from a service record, without decoding anything."""
    return packed_items(record, _FIELDS_AT, _NAME, 2)


def packed_status(record: bytes) -> bytes:
    """Return the status from a check record, without decoding anything."""
    return packed_items(record, _FIELDS_AT, _STATUS, 1)


def _decode(kind: Builder, record: bytes) -> Any:
    if len(record) <= MARK_BYTES or record[MARK_BYTES] != VERSION:
        raise CorruptLog("unknown format")
    return kind.build(unpack(record[_FIELDS_AT:]))


class DecodedRows:
    """A cache of decoded rows. Services are listed often, and decoding costs as much as fifty lookups.

    A row's new record replaces its old one, so frequently updated checks use no additional memory. The
    cache may be used from several threads, although its size then becomes approximate.
    """

    __slots__ = ("_rows", "bytes")

    def __init__(self) -> None:
        self._rows: dict[bytes, tuple[bytes, Any]] = {}
        self.bytes = 0
        """Total size of the encoded records."""

    def read(self, kind: Builder, raw: bytes, record: bytes) -> Any:
        """Return the decoded record, from the cache if possible.

        Raises:
            CorruptLog: The record is corrupt or has an unknown version.
        """
        known = self._rows.get(raw)
        if known is not None and known[0] == record:
            return known[1]
        try:
            decoded = _decode(kind, record)
        except (CorruptLog, TypeError) as error:
            raise CorruptLog(f"the catalog row {raw!r} is corrupt: {error}") from error
        self.forget(raw)
        if self.bytes + len(record) > DECODED_BYTES_MAX:
            # Clear everything. LRU would not help, because repeated scans need the oldest row next.
            self._rows, self.bytes = {}, 0
        self._rows[raw] = record, decoded
        self.bytes += len(record)
        return decoded

    def replace(self, raw: bytes, record: bytes, decoded: Record) -> None:
        """Update a cached row that was just written, so that its next write need not decode it."""
        known = self._rows.get(raw)
        if known is None:
            return
        if self.bytes + len(record) - len(known[0]) > DECODED_BYTES_MAX:
            self.forget(raw)
        else:
            self._rows[raw] = record, decoded
            self.bytes += len(record) - len(known[0])

    def forget(self, raw: bytes) -> None:
        """Evict a row that was changed or deleted."""
        known = self._rows.pop(raw, None)
        if known is not None:
            self.bytes -= len(known[0])


_DECODED: Final = DecodedRows()
forget_decoded: Final = _DECODED.forget
replace_decoded: Final = _DECODED.replace
_NODE: Final = builder(Node)
_SERVICE: Final = builder(Service)
_CHECK: Final = builder(Check)


def decode_node(raw: bytes, record: bytes) -> Node:
    """Decode the record of a node. Raises ``CorruptLog`` if it is corrupt."""
    node: Node = _DECODED.read(_NODE, raw, record)
    return node


def decode_service(raw: bytes, record: bytes) -> Service:
    """Decode the record of a service. Raises ``CorruptLog`` if it is corrupt."""
    service: Service = _DECODED.read(_SERVICE, raw, record)
    return service


def decode_check(raw: bytes, record: bytes) -> Check:
    """Decode the record of a check. Raises ``CorruptLog`` if it is corrupt."""
    check: Check = _DECODED.read(_CHECK, raw, record)
    return check
