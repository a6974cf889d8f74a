"""What the selectors of filter expressions name: the members of each kind of answer, with their types.

A selector is held against this before anything is read, so that a wrong one, or a value of the wrong type,
is told also where there is nothing to filter. As in Consul, and in its words.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from enum import Enum
from typing import Any, Final, NamedTuple

from kvnode.gocompat.go_text import FALSE, INT64_MAX, TRUE, quote


class Kind(Enum):
    """What a member holds."""

    TEXT = "text"
    NUMBER = "number"
    TRUTH = "truth"
    TEXTS = "texts"
    """A list of them."""
    MAP = "map"
    """Members that anybody may name, all of the type ``inner``."""
    OBJECT = "object"
    """``members``, and no others."""
    OBJECTS = "objects"
    """A list of them: a selector means any of its items."""


class Field(NamedTuple):
    """One member, or a whole answer."""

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
"""What an answer means that leaves a member out."""

_OCTAL: Final = re.compile(r"^([+-]?)0(?=_?[0-9])")


def map_of(inner: Field) -> Field:
    """Members of any name."""
    return Field(Kind.MAP, inner=inner)


def an_object(texts: str = "", numbers: str = "", **members: Field) -> Field:
    """An object with these members."""
    found = dict.fromkeys(texts.split(), TEXT) | dict.fromkeys(numbers.split(), NUMBER)
    return Field(Kind.OBJECT, found | members)


def parse_value(field: Field, value: str) -> Any:
    """Turn a value of an expression into what a member of this type can be equal to.

    Raises:
        ValueError: It is of another type; with Go's text.
    """
    if field.kind is Kind.TRUTH:
        if value not in TRUE | FALSE:
            raise ValueError(f"strconv.ParseBool: parsing {quote(value)}: invalid syntax")
        return value in TRUE
    return _parse_int(value) if field.kind is Kind.NUMBER else value


def _parse_int(value: str) -> int:
    """Read a number as Go does that may say its base: ``80``, ``0x50``, ``8_0``."""
    try:
        # Python writes octal numbers in one way only, and allows spaces around a number.
        number = int(_OCTAL.sub(r"\g<1>0o", value, count=1) if value.isascii() else "", 0)
    except ValueError:
        number = None
    if number is None or value != value.strip():
        raise ValueError(f"strconv.ParseInt: parsing {quote(value)}: invalid syntax")
    if not -INT64_MAX - 1 <= number <= INT64_MAX:
        raise ValueError(f"strconv.ParseInt: parsing {quote(value)}: value out of range")
    return number


# -- the answers ----------------------------------------------------------------------------------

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
"""Always as if it were empty: there is no service mesh."""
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
