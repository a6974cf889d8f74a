"""The schemas of the responses that can be filtered: the fields that selectors may name, and their
types.

A filter is checked against the schema before any data is read, so an invalid selector or value is
reported even if there is nothing to filter. The behavior and error messages match Consul's.
"""

import re
from collections.abc import Mapping
from enum import Enum
from typing import Any, Final, NamedTuple

from kvnode.common.gocompat.go_text import FALSE, INT64_MAX, TRUE, quote
from kvnode.server.core.catalog.check_kinds import (
    KIND_FIELDS,
    TARGET_NAMES,
)


class FieldType(Enum):
    """The type of a field."""

    TEXT = "text"
    NUMBER = "number"
    BOOLEAN = "boolean"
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

    kind: FieldType
    members: Mapping[str, Field] = {}
    inner: Field | None = None


TEXT: Final = Field(FieldType.TEXT)
NUMBER: Final = Field(FieldType.NUMBER)
BOOLEAN: Final = Field(FieldType.BOOLEAN)
TEXTS: Final = Field(FieldType.TEXTS)

ZERO: Final[dict[FieldType, Any]] = {
    FieldType.TEXT: "",
    FieldType.NUMBER: 0,
    FieldType.BOOLEAN: False,
    FieldType.TEXTS: (),
    FieldType.MAP: {},
    FieldType.OBJECT: {},
    FieldType.OBJECTS: (),
}
"""The value of an omitted field, by type."""

_OCTAL: Final = re.compile(r"^([+-]?)0(?=_?[0-9])")


def map_of(inner: Field) -> Field:
    """Return the schema of a map whose values have the type ``inner``."""
    return Field(FieldType.MAP, inner=inner)


def object_of(texts: str = "", numbers: str = "", **members: Field) -> Field:
    """Return the schema of an object. ``texts`` and ``numbers`` are space-separated field names."""
    found = dict.fromkeys(texts.split(), TEXT) | dict.fromkeys(numbers.split(), NUMBER)
    return Field(FieldType.OBJECT, found | members)


def parse_value(field: Field, value: str) -> Any:
    """Convert a literal of an expression to the type of a field.

    Raises:
        ValueError: The literal is not valid for that type. The message is Go's.
    """
    if field.kind is FieldType.BOOLEAN:
        if value not in TRUE | FALSE:
            raise ValueError(f"strconv.ParseBool: parsing {quote(value)}: invalid syntax")
        return value in TRUE
    return _parse_int(value) if field.kind is FieldType.NUMBER else value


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
_ADDRESSES: Final = map_of(object_of("Address", "Port"))
_WEIGHTS: Final = object_of("", "Passing Warning")
_MODE: Final = object_of("Mode")
_PROXY: Final = object_of(
    "DestinationServiceID DestinationServiceName LocalServiceAddress Mode",
    "LocalServicePort",
    MeshGateway=_MODE,
    TransparentProxy=object_of("", "OutboundListenerPort"),
    Upstreams=Field(
        FieldType.OBJECTS,
        object_of(
            "Datacenter DestinationName DestinationNamespace DestinationType LocalBindAddress",
            "LocalBindPort",
            MeshGateway=_MODE,
        ).members,
    ),
)
"""These fields are always empty, because there is no service mesh."""
_CONNECT: Final = object_of(Native=BOOLEAN)

NODE: Final = object_of(
    "ID Node Address Datacenter", _INDEXES, TaggedAddresses=_TEXTS_BY_NAME, Meta=_TEXTS_BY_NAME
)
SERVICE: Final = object_of(
    "ID Service Address Kind Datacenter",
    f"Port {_INDEXES}",
    Tags=TEXTS,
    TaggedAddresses=_ADDRESSES,
    Meta=_TEXTS_BY_NAME,
    Weights=_WEIGHTS,
    EnableTagOverride=BOOLEAN,
    Proxy=_PROXY,
    Connect=_CONNECT,
)
INSTANCE: Final = object_of(
    "ID Node Address Datacenter ServiceKind ServiceID ServiceName ServiceAddress",
    f"ServicePort {_INDEXES}",
    TaggedAddresses=_TEXTS_BY_NAME,
    NodeMeta=_TEXTS_BY_NAME,
    ServiceTags=TEXTS,
    ServiceTaggedAddresses=_ADDRESSES,
    ServiceWeights=_WEIGHTS,
    ServiceMeta=_TEXTS_BY_NAME,
    ServiceEnableTagOverride=BOOLEAN,
    ServiceProxy=_PROXY,
    ServiceConnect=_CONNECT,
)
CHECK: Final = object_of(
    "Node CheckID Name Status Notes Output ServiceID ServiceName Type Interval Timeout",
    f"ExposedPort {_INDEXES}",
    ServiceTags=TEXTS,
    Definition=object_of(
        "Interval Timeout DeregisterCriticalServiceAfter Method Body TLSServerName",
        "TTL",
        TLSSkipVerify=BOOLEAN,
        DisableRedirects=BOOLEAN,
        Header=map_of(TEXTS),
        **{name: TEXT if name in TARGET_NAMES else BOOLEAN for name in KIND_FIELDS},
    ),
)
HEALTH: Final = object_of(
    Node=NODE, Service=SERVICE, Checks=Field(FieldType.OBJECTS, CHECK.members)
)
MEMBER: Final = object_of(
    "Name Addr",
    "Port Status ProtocolMin ProtocolMax ProtocolCur DelegateMin DelegateMax DelegateCur",
    Tags=_TEXTS_BY_NAME,
)
