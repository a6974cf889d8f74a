"""The kinds of health check that have a target.

Parsing, the accepted fields, filters, responses, archives and the assignment of checks to servers all derive
from ``KINDS``. TTL and script checks store no target, so they are not listed.
"""

from collections.abc import Iterator, Mapping
from enum import Enum, auto
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from kvnode.server.core.store.encoding.catalog import CheckDefinition


class TargetFormat(Enum):
    """The format of a check's target."""

    URL = auto()
    ADDRESS = auto()
    """``host:port``, optionally followed by a path."""
    RECORD = auto()
    """A node or service in the catalog, which needs no probe."""


class CheckKind(NamedTuple):
    """One kind of check. The mappings lead from names in the API to fields of ``CheckDefinition``."""

    type: str
    """The value of ``Check.type``."""
    format: TargetFormat
    targets: Mapping[str, str]
    """The string fields. A check has this kind if one of them is set."""
    flags: Mapping[str, str] = {}
    """The boolean options."""
    flag_default: bool = False
    """The value of an omitted flag in the agent API. In the catalog API, it is always false."""


KINDS: Final = (
    CheckKind("http", TargetFormat.URL, {"HTTP": "http"}),
    CheckKind("tcp", TargetFormat.ADDRESS, {"TCP": "tcp"}, {"TCPUseTLS": "tcp_use_tls"}),
    CheckKind("udp", TargetFormat.ADDRESS, {"UDP": "udp"}),
    CheckKind(
        "h2ping",
        TargetFormat.ADDRESS,
        {"H2PING": "h2ping"},
        {"H2PingUseTLS": "h2ping_use_tls"},
        flag_default=True,
    ),
    CheckKind("grpc", TargetFormat.ADDRESS, {"GRPC": "grpc"}, {"GRPCUseTLS": "grpc_use_tls"}),
    CheckKind(
        "alias", TargetFormat.RECORD, {"AliasNode": "alias_node", "AliasService": "alias_service"}
    ),
)
"""All kinds, in the order of their fields in a response."""

KIND_FIELDS: Final = {
    name: field for kind in KINDS for name, field in (*kind.targets.items(), *kind.flags.items())
}
"""The targets and flags of all kinds."""
TARGET_NAMES: Final = tuple(name for kind in KINDS for name in kind.targets)
PROBED_TYPES: Final = frozenset(
    kind.type for kind in KINDS if kind.format is not TargetFormat.RECORD
)
"""The types of the checks that connect to their target."""
_KIND_BY_POSITION: Final = sorted(
    (CheckDefinition._fields.index(field), kind)
    for kind in KINDS
    for field in kind.targets.values()
)


def target_types(definition: CheckDefinition) -> list[str]:
    """Return the check types for which a definition has a target, in the order of its fields."""
    return list({kind.type: None for position, kind in _KIND_BY_POSITION if definition[position]})


def probed_urls(definition: CheckDefinition) -> list[str]:
    """Return the network targets of a definition. An address becomes a URL without a scheme."""
    return [
        f"{'//' if kind.format is TargetFormat.ADDRESS else ''}{definition[position]}"
        for position, kind in _KIND_BY_POSITION
        if definition[position] and kind.type in PROBED_TYPES
    ]


def probed_hosts(definition: CheckDefinition) -> Iterator[str]:
    """Yield the host of each network target, in lowercase. An empty host is the local machine."""
    for url in probed_urls(definition):
        try:
            yield (urlsplit(url.strip()).hostname or "").rstrip(".")
        except ValueError:  # the probe reports the invalid target
            continue
