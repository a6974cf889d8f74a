"""The schemas of the responses that can be filtered: the fields that selectors may name, and their
types.

A filter is checked against the schema before any data is read, so an invalid selector or value is
reported even if there is nothing to filter. The behavior and error messages match Consul's.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from enum import Enum
from typing import Any, Final, NamedTuple

from kvnode.gocompat.go_text import FALSE, INT64_MAX, TRUE, quote


class Kind(Enum):
    """The type of a field."""

    TEXT = "text"
    NUMBER = "number"
    TRUTH = "truth"
    TEXTS = "texts"
    """A list of strings."""
    MAP = "map"
    """A map with arbitrary keys, whose values have the type ``Field.inner``."""
    OBJECT = "object"
    """An object with the fixed fields in ``Field.members``."""
    OBJECTS = "objects"
    """A list of objects. A selector matches if any item matches."""


class Field(NamedTuple):
    """The schema of a field, or of a whole response item."""

    kind: Kind
    members: Mapping[str, Field] = {}
    inner: Field | None = None


TEXT: Final = Field(Kind.TEXT)
NUMBER: Final = Field(Kind.NUMBER)
TRUTH: Final = Field(Kind.TRUTH)
TEXTS: Final = Field(Kind.TEXTS)

ZERO: Final[dict[Kind, Any]] = {
    Kind.TEXT: "", Kind.NUMBER: 0, Kind.TRUTH: False, Kind.TEXTS: (), Kind.MAP: {}, Kind.OBJECT: {},
    Kind.OBJECTS: (),
}  # fmt: skip
"""The value of an omitted field, by type."""

_OCTAL: Final = re.compile(r"^([+-]?)0(?=_?[0-9])")


def map_of(inner: Field) -> Field:
    """Return the schema of a map whose values have the type ``inner``."""
    return Field(Kind.MAP, inner=inner)


def an_object(texts: str = "", numbers: str = "", **members: Field) -> Field:
    """Return the schema of an object. ``texts`` and ``numbers`` are space-separated field names."""
    found = dict.fromkeys(texts.split(), TEXT) | dict.fromkeys(numbers.split(), NUMBER)
    return Field(Kind.OBJECT, found | members)


def parse_value(field: Field, value: str) -> Any:
    """Convert a literal of an expression to the type of a field.

    Raises:
        ValueError: The literal is not valid for that type. The message is Go's.
    """
    if field.kind is Kind.TRUTH:
        if value not in TRUE | FALSE:
            raise ValueError(f"strconv.ParseBool: parsing {quote(value)}: invalid syntax")
        return value in TRUE
    return _parse_int(value) if field.kind is Kind.NUMBER else value


def _parse_int(value: str) -> int:
    """Parse an integer literal with Go's syntax, such as ``80``, ``0x50`` or ``8_0``."""
    try:
        # Unlike Go, Python requires the ``0o`` prefix for octal numbers and allows surrounding spaces.
        number = int(_OCTAL.sub(r"\g<1>0o", value, count=1) if value.isascii() else "", 0)
    except ValueError:
        number = None
    if number is None or value != value.strip():
        raise ValueError(f"strconv.ParseInt: parsing {quote(value)}: invalid syntax")
    if not -INT64_MAX - 1 <= number <= INT64_MAX:
        raise ValueError(f"strconv.ParseInt: parsing {quote(value)}: value out of range")
    return number


# -- response schemas -----------------------------------------------------------------------------

_INDEXES: Final = "CreateIndex ModifyIndex"
_TEXTS_BY_NAME: Final = map_of(TEXT)
_ADDRESSES: Final = map_of(an_object("Address", "Port"))
_WEIGHTS: Final = an_object("", "Passing Warning")
_MODE: Final = an_object("Mode")
_PROXY: Final = an_object(
    "DestinationServiceID DestinationServiceName LocalServiceAddress Mode",
    "LocalServicePort",
    MeshGateway=_MODE,
    TransparentProxy=an_object("", "OutboundListenerPort"),
    Upstreams=Field(
        Kind.OBJECTS,
        an_object(
            "Datacenter DestinationName DestinationNamespace DestinationType LocalBindAddress",
            "LocalBindPort",
            MeshGateway=_MODE,
        ).members,
    ),
)
"""These fields are always empty, because there is no service mesh."""
_CONNECT: Final = an_object(Native=TRUTH)

NODE: Final = an_object(
    "ID Node Address Datacenter", _INDEXES, TaggedAddresses=_TEXTS_BY_NAME, Meta=_TEXTS_BY_NAME
)
SERVICE: Final = an_object(
    "ID Service Address Kind Datacenter",
    f"Port {_INDEXES}",
    Tags=TEXTS,
    TaggedAddresses=_ADDRESSES,
    Meta=_TEXTS_BY_NAME,
    Weights=_WEIGHTS,
    EnableTagOverride=TRUTH,
    Proxy=_PROXY,
    Connect=_CONNECT,
)
INSTANCE: Final = an_object(
    "ID Node Address Datacenter ServiceKind ServiceID ServiceName ServiceAddress",
    f"ServicePort {_INDEXES}",
    TaggedAddresses=_TEXTS_BY_NAME,
    NodeMeta=_TEXTS_BY_NAME,
    ServiceTags=TEXTS,
    ServiceTaggedAddresses=_ADDRESSES,
    ServiceWeights=_WEIGHTS,
    ServiceMeta=_TEXTS_BY_NAME,
    ServiceEnableTagOverride=TRUTH,
    ServiceProxy=_PROXY,
    ServiceConnect=_CONNECT,
)
CHECK: Final = an_object(
    "Node CheckID Name Status Notes Output ServiceID ServiceName Type",
    _INDEXES,
    ServiceTags=TEXTS,
    Definition=an_object(
        "Interval Timeout DeregisterCriticalServiceAfter HTTP Method Body TCP",
        "TTL",
        TLSSkipVerify=TRUTH,
        Header=map_of(TEXTS),
    ),
)
HEALTH: Final = an_object(Node=NODE, Service=SERVICE, Checks=Field(Kind.OBJECTS, CHECK.members))
MEMBER: Final = an_object(
    "Name Addr",
    "Port Status ProtocolMin ProtocolMax ProtocolCur DelegateMin DelegateMax DelegateCur",
    Tags=_TEXTS_BY_NAME,
)
