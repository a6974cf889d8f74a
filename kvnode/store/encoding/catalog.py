"""The registry's rows: nodes, services, checks, and the indexes of reads of them.

As in Consul, names are found without regard to (ASCII) case and keep the case that they were given. A raw
key is a table byte and folded names joined by NUL, which no name may hold: so rows stand in the order in
which Consul lists them. A record is its mark, a version, and the fields in a small self-describing form;
new fields go to the end with a default, so that older records can still be read.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from struct import Struct
from typing import Any, Final, NamedTuple

from kvnode.errors import CorruptLog
from kvnode.feature_levels import as_written, since
from kvnode.store.encoding.records import (
    BOUND,
    CHECKS,
    MARK_BYTES,
    NODES,
    SERVICES,
    Session,
    marked,
)
from kvnode.store.encoding.results import pack, unpack
from kvnode.store.encoding.validation import FullName, Int63, Name, Signed, constructor

NODE_INDEX: Final = "nodes"
SERVICE_INDEX: Final = "services"
CHECK_INDEX: Final = "checks"
EXTINCTION_INDEX: Final = "service_last_extinction"
"""Index at which a service lost its last instance."""

PASSING: Final = "passing"
WARNING: Final = "warning"
CRITICAL: Final = "critical"
MEMBER_CHECK: Final = "serfHealth"
"""The check that every member has, and that sessions are bound to by default."""
MEMBER_SERVICE: Final = "consul"
"""Name and id of the service that every member is an instance of."""

VERSION: Final = 1

DECODED_BYTES_MAX: Final = 4 * 1024 * 1024
"""Records that are remembered in decoded form, which takes some five times as much memory."""

_ID_HEAD: Final = Struct(f"<{MARK_BYTES + 7}xI")
"""A node's record up to its id: mark, version, tag and size of the tuple, the tag of the text; its size."""

Pairs = tuple[tuple[str, str], ...]


class Node(NamedTuple):
    """One node of the catalog."""

    node_id: str
    """A UUID, or empty."""
    name: FullName
    address: str
    tagged_addresses: Pairs = ()
    meta: Pairs = ()
    create_index: Signed = 0
    modify_index: Signed = 0


class Service(NamedTuple):
    """One instance of a service."""

    node: FullName
    service_id: FullName
    """Unique on its node."""
    name: FullName
    tags: tuple[str, ...] = ()
    address: str = ""
    """Empty: the node's."""
    tagged_addresses: tuple[tuple[str, str, Signed], ...] = ()
    """Name, address, port."""
    meta: Pairs = ()
    port: Signed = 0
    weights: tuple[Signed, Signed] = (1, 1)
    """While passing, while warning."""
    enable_tag_override: bool = False
    create_index: Signed = 0
    modify_index: Signed = 0


@since(
    disable_redirects=1,
    tls_server_name=1,
    tcp_use_tls=1,
    success_before_passing=1,
    failures_before_warning=1,
    failures_before_critical=1,
)
class CheckDefinition(NamedTuple):
    """What a check looks at, and when. All zero: somebody else says what it found."""

    http: str = ""
    """A URL."""
    method: str = ""
    header: tuple[tuple[str, tuple[str, ...]], ...] = ()
    body: str = ""
    tls_skip_verify: bool = False
    tcp: str = ""
    """``host:port``."""
    interval_ns: Int63 = 0
    timeout_ns: Int63 = 0
    deregister_ns: Int63 = 0
    """A service that has been critical for so long is deregistered; 0: never."""
    ttl_ns: Int63 = 0
    disable_redirects: bool = False
    """A redirect is an answer like any other."""
    tls_server_name: str = ""
    """Whose certificate is expected; empty: the host's that is asked."""
    tcp_use_tls: bool = False
    success_before_passing: Int63 = 0
    """So many looks in a row have to succeed before the check passes again; 0: one."""
    failures_before_warning: Int63 = 0
    """Likewise before it warns; 0: it does not."""
    failures_before_critical: Int63 = 0


class Check(NamedTuple):
    """One health check, of a node or of a service."""

    node: FullName
    check_id: FullName
    """Unique on its node."""
    name: str
    status: str = CRITICAL
    """``passing``, ``warning``, ``critical``, or whatever was registered with the catalog."""
    notes: str = ""
    output: str = ""
    service_id: Name = ""
    """Empty: a check of the node."""
    service_name: str = ""
    service_tags: tuple[str, ...] = ()
    type: str = ""
    """``ttl``, ``http``, ``tcp``, ``maintenance`` or nothing."""
    definition: CheckDefinition = CheckDefinition()
    is_local: bool = False
    """Registered with an agent, or made by the leader: this cluster times and performs it, and its
    definition is not shown. Else whoever registered it with the catalog keeps it up to date."""
    create_index: Signed = 0
    modify_index: Signed = 0


Record = Node | Service | Check


@since(1)
class AnyRecord(NamedTuple):
    """A node, a service or a check: one of them, and None for the others."""

    node: Node | None = None
    service: Service | None = None
    check: Check | None = None

    @classmethod
    def of(cls, record: Record) -> AnyRecord:
        """Hold this one."""
        match record:
            case Node():
                return cls(node=record)
            case Service():
                return cls(service=record)
            case Check():
                return cls(check=record)

    @property
    def one(self) -> Record:
        """The one that it is."""
        found = self.node or self.service or self.check
        assert found is not None, "it is one of them"
        return found


def fold(*names: str) -> bytes:
    """Return what stands behind the table byte for these names; ASCII letters lose their case."""
    return b"\0".join([name.encode("utf-8", "surrogateescape").lower() for name in names])


def node_key(node: str) -> bytes:
    """Raw key of a node."""
    return NODES + fold(node)


def service_key(node: str, service_id: str) -> bytes:
    """Raw key of a service."""
    return SERVICES + fold(node, service_id)


def check_key(node: str, check_id: str) -> bytes:
    """Raw key of a check."""
    return CHECKS + fold(node, check_id)


def bound_keys(session: Session) -> set[bytes]:
    """Raw keys of the rows that bind a session to its node and its checks."""
    end = b"\0" + session.session_id.encode("ascii")
    services = [name for name, _ in session.service_checks]
    checks = ("", *session.node_checks, *services)
    return {BOUND + fold(session.node, check) + end for check in checks}


def encode_record(raw: bytes, record: Record) -> bytes:
    """Build a record.

    Raises:
        TypeError, ValueError: A field is of a type that cannot be stored.
    """
    return marked(raw, bytes((VERSION,)) + pack(as_written(record)))


def folded_id(record: bytes) -> bytes:
    """Return the id in the record of a node as ``fold`` does, without decoding the rest."""
    begin = _ID_HEAD.size
    return record[begin : begin + _ID_HEAD.unpack_from(record)[0]].lower()


def _decode(kind: Any, record: bytes) -> Any:
    if len(record) <= MARK_BYTES or record[MARK_BYTES] != VERSION:
        raise CorruptLog("it has an unknown form")
    return constructor(kind)(*unpack(record[MARK_BYTES + 1 :]))


class DecodedRows:
    """Rows in decoded form: lists of services are read again and again, and decoding a record takes as long
    as fifty look-ups.

    A row's new record takes the place of its old one, so a check that reports every few seconds takes up no
    more memory than one that never does. Several threads may use it; its size is then a little off.
    """

    __slots__ = ("_rows", "bytes")

    def __init__(self) -> None:
        self._rows: dict[bytes, tuple[bytes, Any]] = {}
        self.bytes = 0
        """Of the records."""

    def read(self, kind: Any, raw: bytes, record: bytes) -> Any:
        """Decode a record of ``kind``, or remember what it was.

        Raises:
            CorruptLog: It is none of a known version.
        """
        known = self._rows.get(raw)
        if known is not None and known[0] == record:
            return known[1]
        try:
            decoded = _decode(kind, record)
        except (CorruptLog, TypeError) as error:
            raise CorruptLog(f"the row {raw!r} of the registry is not readable: {error}") from error
        self.forget(raw)
        if self.bytes + len(record) > DECODED_BYTES_MAX:
            # All at once: of rows that are read in turn, the oldest is the next one to be wanted.
            self._rows, self.bytes = {}, 0
        self._rows[raw] = record, decoded
        self.bytes += len(record)
        return decoded

    def forget(self, raw: bytes) -> None:
        """A row has changed, or is gone."""
        known = self._rows.pop(raw, None)
        if known is not None:
            self.bytes -= len(known[0])


_DECODED: Final = DecodedRows()
forget_decoded: Final = _DECODED.forget
decode_node: Final[Callable[[bytes, bytes], Node]] = partial(_DECODED.read, Node)
decode_service: Final[Callable[[bytes, bytes], Service]] = partial(_DECODED.read, Service)
decode_check: Final[Callable[[bytes, bytes], Check]] = partial(_DECODED.read, Check)
