"""The first frames of a connection: introductions, and refusals with their reasons. Pure.

The dialler speaks first; the listener answers with its own ``HELLO`` or with ``REFUSED`` and a reason,
so that a stranger who says nothing sensible learns nothing. A ``HELLO`` may be sent again on an open
connection (a node has just got its cluster id), and is then judged again (``admission``).
"""

from __future__ import annotations

from enum import Enum, IntEnum
from typing import Any, Final, NamedTuple

from kvnode.errors import LocalProtocolError, RemoteProtocolError
from kvnode.ports import Hello
from kvnode.transport import framing

PROTOCOL: Final = 1
"""What this build speaks; goes into ``Hello.protocol``."""
PROTOCOL_OLDEST: Final = 1
"""The oldest one it still understands. A newer peer decides for itself whether it understands us."""

MAGIC: Final = "kvnode"
TEXT_LEN_MAX: Final = 512
NODE_ID_LEN_MAX: Final = 64
INT_LIMIT: Final = 2**63
RUNS_MAX: Final = 64

_FIELDS_MIN: Final = 11
"""Fields of a ``Hello`` that version 0.1.0 has; those after them have defaults."""
_FIELD_TYPES: Final = (
    int, str, str, str, int, str, str, int, tuple, int, int, int, int, str, bool, str,
)  # fmt: skip


class Lane(IntEnum):
    """What a connection is for. The numbers are on the wire."""

    FAST = 0
    """Heartbeats, votes and all replies: small, urgent, never behind anything else (RC-69)."""
    BULK = 1
    """Entries, requests and their answers."""
    ASK = 2
    """One request to whoever listens at an address, in any cluster state."""
    SNAPSHOT = 3
    """One snapshot."""


class Refusal(Enum):
    """Why an introduction was not accepted. The values are on the wire."""

    PROTOCOL = "protocol"
    """The peer is too old for us, or for our cluster's feature level."""
    CLUSTER = "cluster"
    """Both belong to a cluster, and not to the same one."""
    IDENTITY = "identity"
    """Another node than the one that was looked for: names move between machines (RC-53)."""
    SELF = "self"
    """We dialled ourselves."""
    REMOVED = "removed"
    """This incarnation was removed from the cluster and may not come back (RC-47)."""
    OLD_BOOT = "old boot"
    """A newer process of the same incarnation has been seen (RC-52, RC-54)."""
    ROLLED_BACK = "rolled back"
    """This incarnation has been seen with newer data: its volume is an old copy (RC-52, RC-54)."""
    DUPLICATE = "duplicate"
    """The same incarnation and boot number at two addresses: a cloned data directory (RC-52)."""
    SECRET = "secret"
    """No proof of the peer secret, or one that does not fit."""
    CERTIFICATE = "certificate"
    """The TLS certificate is not for a server of this cluster, or not for the one it says it is."""
    TLS = "tls"
    """A plain connection where TLS is required."""


class Greeting(NamedTuple):
    """A decoded ``HELLO`` frame."""

    hello: Hello
    lane: Lane
    expected: str
    """Node id that the dialler wants to reach; empty: anyone, or sent by the listener."""


class Refused(NamedTuple):
    """A decoded ``REFUSED`` frame."""

    refusal: Refusal | None
    """None: a reason that this build does not know."""
    text: str
    cluster_id: str
    """The refuser's cluster, empty when it has none."""


def hello_frame(hello: Hello, lane: Lane, expected: str = "") -> tuple[Any, ...]:
    """Return the frame that introduces ``hello``. New fields go to the end and are skipped by old
    builds.
    """
    return (framing.HELLO, MAGIC, int(lane), expected, *hello)


def check_hello(ours: Hello) -> None:
    """Check our own introduction as a peer would.

    Raises:
        LocalProtocolError: A peer would refuse it.
    """
    framing.pack_frame(hello_frame(ours, Lane.FAST, "x" * NODE_ID_LEN_MAX), framing.HELLO_BYTES_MAX)
    try:
        parse_hello(hello_frame(ours, Lane.FAST))
    except RemoteProtocolError as error:
        raise LocalProtocolError(str(error)) from error


def parse_hello(frame: tuple[Any, ...]) -> Greeting:
    """Read a ``HELLO`` frame.

    Raises:
        RemoteProtocolError: It is none, or a field has the wrong type or is out of bounds.
    """
    if len(frame) < 4 + _FIELDS_MIN or frame[0] != framing.HELLO or frame[1] != MAGIC:
        raise RemoteProtocolError("not an introduction")
    lane, expected, *fields = frame[2 : 4 + len(Hello._fields)]
    hello = Hello(*fields)
    if tuple(map(type, hello)) != _FIELD_TYPES or len(hello.runs) > RUNS_MAX:
        raise RemoteProtocolError("an introduction's fields are malformed")
    for text in (expected, *(field for field in hello if type(field) is str)):
        if type(text) is not str or len(text) > TEXT_LEN_MAX:
            raise RemoteProtocolError("an introduction's text is missing or too long")
    for number in (lane, *hello.runs, *(field for field in hello if type(field) is int)):
        if type(number) is not int or not 0 <= number < INT_LIMIT:
            raise RemoteProtocolError("an introduction's number is missing or out of range")
    if not 0 < len(hello.node_id) <= NODE_ID_LEN_MAX:
        raise RemoteProtocolError("an introduction without a node id")
    try:
        return Greeting(hello, Lane(lane), expected)
    except ValueError as error:
        raise RemoteProtocolError(f"unknown lane {lane}") from error


def refused_frame(refusal: Refusal, text: str, ours: Hello) -> tuple[Any, ...]:
    """Return the frame that refuses; it carries our cluster id, so that a ``removed`` from some other
    cluster cannot make a node give up its data.
    """
    return (framing.REFUSED, refusal.value, text[:TEXT_LEN_MAX], ours.cluster_id)


def parse_refused(frame: tuple[Any, ...]) -> Refused:
    """Read a ``REFUSED`` frame.

    Raises:
        RemoteProtocolError: It is none.
    """
    if len(frame) < 4 or any(type(t) is not str or len(t) > TEXT_LEN_MAX for t in frame[1:4]):
        raise RemoteProtocolError("malformed refusal")
    _, reason, text, cluster_id = frame[:4]
    try:
        refusal = Refusal(reason)
    except ValueError:
        refusal = None
    return Refused(refusal, text, cluster_id)
