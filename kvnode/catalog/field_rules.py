"""The fields that a JSON request body may contain: one set of rules for each type of object.

A field is *implemented* (``done``), *ignored* for a stated reason, or *rejected* (``refused``) because
ignoring it would change the meaning of the request. An unknown field is ignored, unless its name is close to
that of an implemented field: then it is taken for a typo and rejected with Consul's message. Consul rejects
all unknown fields, but version 0.1.0 accepted them and clients rely on that. A field with a zero value is
never rejected, because clients send every field of their types. Names match regardless of case and
underscores, since clients send both ``EnableTagOverride`` and ``enable_tag_override``.
"""

from __future__ import annotations

from collections.abc import Mapping
from difflib import get_close_matches
from typing import Any, Final, NamedTuple

from kvnode.gocompat.go_text import quote
from kvnode.limits import UNKNOWN_FIELDS
from kvnode.net.api_error import Refusal

ALIKE: Final = 0.75
"""The ``difflib`` ratio from which a name counts as a typo: ``Val`` for ``Value``, ``Tag`` for ``Tags``."""
_TYPO_LENGTH_MAX: Final = 64
"""A longer name is not similar enough to any implemented field."""


class Rules(NamedTuple):
    """The fields of one type of object."""

    done: frozenset[str]
    """The implemented fields. If it is empty, no unknown field is taken for a typo."""
    ignored: Mapping[str, str]
    """The reason why ignoring the field is harmless, by name."""
    refused: Mapping[str, str]
    """The error message for a non-zero value, by name."""
    usual: frozenset[str]
    """The implemented fields in their usual spelling."""


class FieldChecker:
    """Checks the field names of all objects in one request body.

    Searching for a typo is slow, so it is done once for each unknown name, and their number is limited.
    """

    def __init__(self) -> None:
        self._unknown: set[tuple[frozenset[str], str]] = set()

    def check(self, given: Any, rules: Rules) -> None:
        """Check the fields of an object. Values of other types are left to the caller.

        Raises:
            ValueError: A field is misspelled, or there are too many unknown fields.
            Refusal: A field is not supported.
        """
        for name, value in given.items() if isinstance(given, dict) else ():
            if name in rules.usual:
                continue
            key = plain(name)
            if key in rules.done or key in rules.ignored or not says_something(value):
                continue
            if key in rules.refused:
                raise Refusal(500 if key in _SCRIPTS else 400, rules.refused[key])
            if key in _ENTERPRISE and value != "default":
                raise ValueError(f"json: unknown field {quote(name)} - {_ENTERPRISE[key]}")
            if rules.done and self._is_typo(key, rules.done):
                raise ValueError(f"json: unknown field {quote(name)}")

    def _is_typo(self, key: str, known: frozenset[str]) -> bool:
        if (known, key) in self._unknown:
            return False
        self._unknown.add((known, key))
        UNKNOWN_FIELDS.check(len(self._unknown))
        return len(key) <= _TYPO_LENGTH_MAX and bool(get_close_matches(key, known, 1, ALIKE))


def plain(name: str) -> str:
    """Return what a member's name is compared by."""
    return name.replace("_", "").lower()


def says_something(value: Any) -> bool:
    """Whether a value differs from an absent one: in Go, nothing, 0 and "" are the same."""
    if isinstance(value, dict):
        # An empty sidecar asks for one with all defaults.
        return any(
            says_something(inner) or (plain(name) == "sidecarservice" and inner is not None)
            for name, inner in value.items()
        )
    return bool(value)


def _rules(done: str, ignored: dict[str, str], refused: dict[str, str]) -> Rules:
    return Rules(
        frozenset(map(plain, done.split())),
        {plain(name): why for name, why in ignored.items()},
        {plain(name): text for name, text in refused.items()},
        frozenset(done.split()),
    )


_ENTERPRISE: Final = {
    "namespace": "Namespaces are a Consul Enterprise feature",
    "partition": "Partitions are a Consul Enterprise feature",
}
"""In every object; the default one is the one that everybody has."""

_TOKEN: Final = {"Token": "the token of the request authorizes it"}
_INDEXES: Final = dict.fromkeys(
    ("CreateIndex", "ModifyIndex"), "the cluster sets them; clients send back what they have read"
)
_LOCALITY: Final = {"Locality": "it ranks the endpoints of a service mesh"}
_PEERS: Final = {"PeerName": "Invalid registration: there is no peering here (PeerName)"}

# -- checks ---------------------------------------------------------------------------------------

NO_SCRIPTS: Final = (
    "Scripts are disabled on this agent from remote calls; to enable, configure "
    "'enable_script_checks' to true"
)
_SCRIPTS: Final = frozenset({"script", "scriptargs", "args"})
_FOREIGN_CHECKS: Final = {
    "GRPC": "gRPC checks",
    "H2PING": "HTTP/2 ping checks (H2PING)",
    "UDP": "UDP checks",
    "OSService": "checks of the system's services (OSService)",
    "DockerContainerID": "Docker checks",
    "AliasNode": "alias checks",
    "AliasService": "alias checks",
}
_MISSING_CHECKS: Final = {
    name: f"Invalid check: {kind} are not implemented" for name, kind in _FOREIGN_CHECKS.items()
} | dict.fromkeys(("Script", "ScriptArgs", "Args"), NO_SCRIPTS)
_OF_FOREIGN_CHECKS: Final = {
    "GRPCUseTLS": "it belongs to gRPC checks, which are refused",
    "H2PingUseTLS": "it belongs to HTTP/2 ping checks, which are refused",
    "Shell": "it belongs to Docker checks, which are refused",
}
_PROXIED: Final = dict.fromkeys(
    ("ProxyHTTP", "ProxyGRPC"),
    "Invalid check: there is no service mesh here (ProxyHTTP, ProxyGRPC)",
)
_LOOKS: Final = (
    "HTTP Method Header Body DisableRedirects TLSSkipVerify TLSServerName TCP TCPUseTLS Interval "
    "Timeout TTL DeregisterCriticalServiceAfter "
)
THRESHOLDS: Final = ("SuccessBeforePassing", "FailuresBeforeWarning", "FailuresBeforeCritical")

CHECK: Final = _rules(
    _LOOKS + "ID CheckID Name Notes Status ServiceID " + " ".join(THRESHOLDS),
    _TOKEN
    | _OF_FOREIGN_CHECKS
    | {"OutputMaxSize": "it bounds what people read; 4096 bytes are kept, as by default in Consul"},
    _MISSING_CHECKS | _PROXIED,
)
"""``agent/check/register``, and the checks of ``agent/service/register``."""

STATUS: Final = _rules("Status Output", {}, {})
"""``agent/check/update``."""

# -- services -------------------------------------------------------------------------------------

_NO_MESH: Final = dict.fromkeys(
    ("Kind", "Proxy", "Connect"),
    "Invalid service: there is no service mesh here (Kind, Proxy, Connect)",
)
_MISSING_SERVICES: Final = (
    _NO_MESH
    | _PEERS
    | {
        "Ports": "Invalid service: a service has one port here; register one service for each of its "
        "Ports, with an ID of its own",
        "SocketPath": "Invalid service: services on Unix sockets are not implemented (SocketPath)",
    }
)
_SERVICE: Final = "ID Tags Address TaggedAddresses Meta Port EnableTagOverride Weights "

SERVICE: Final = _rules(_SERVICE + "Name Check Checks", _TOKEN | _LOCALITY, _MISSING_SERVICES)
"""``agent/service/register``."""

WEIGHTS: Final = _rules("Passing Warning", {}, {})
ADDRESS: Final = _rules("Address Port", {}, {})

# -- the catalog ----------------------------------------------------------------------------------

CATALOG: Final = _rules(
    "Datacenter ID Node Address TaggedAddresses NodeMeta Service Check Checks SkipNodeUpdate",
    _TOKEN | _INDEXES | _LOCALITY,
    _PEERS,
)
"""``catalog/register``."""

CATALOG_SERVICE: Final = _rules(
    _SERVICE + "Service",
    _INDEXES
    | _LOCALITY
    | dict.fromkeys(("Datacenter", "ContentHash"), "an agent adds them to what clients read"),
    _MISSING_SERVICES,
)

CATALOG_CHECK: Final = _rules(
    "Node CheckID Name Status Notes Output ServiceID Type Definition",
    _INDEXES
    | dict.fromkeys(
        ("ServiceName", "ServiceTags"), "they are those of the service with the ServiceID"
    )
    | dict.fromkeys(("Interval", "Timeout", "TTL"), "Consul repeats them from the Definition")
    | {"ExposedPort": "it belongs to the service mesh"},
    _PEERS,
)

CATALOG_DEFINITION: Final = _rules(
    _LOOKS,
    _OF_FOREIGN_CHECKS | {"OutputMaxSize": "whoever performs the check cuts its output"},
    {
        name: f"Invalid check: a Definition with {name} is not implemented"
        for name in (*_FOREIGN_CHECKS, "ScriptArgs")
    },
)
"""Whoever registered such a check performs it, and reads here how: what is not kept would be lost."""

DEREGISTRATION: Final = _rules("Datacenter Node ServiceID CheckID Address", _TOKEN, _PEERS)
"""``catalog/deregister``."""

# -- transactions ---------------------------------------------------------------------------------

TXN: Final = _rules("KV Node Service Check", {}, {})
TXN_KV: Final = _rules(
    "Verb Key Value Flags Index Session", _INDEXES | {"LockIndex": "as these"}, {}
)
TXN_RECORD: Final = _rules("Verb Node Service Check", {}, {})
TXN_NODE: Final = _rules(
    "ID Node Address TaggedAddresses Meta ModifyIndex",
    _INDEXES | _LOCALITY | {"Datacenter": "there is one"},
    _PEERS,
)
"""``txn``, whose services and checks are as in ``catalog/register``."""

# -- sessions and prepared queries: Consul ignores unknown fields in these, so typos are not reported ------

SESSION: Final = _rules("", {}, {})
"""``session/create`` and its ``ServiceChecks``. Only namespaces and partitions are rejected."""

QUERY: Final = _rules(
    "",
    {},
    {
        name: f"Invalid prepared query: {name} is not supported, because there is no cluster peering"
        for name in ("Peer", "SamenessGroup", "Targets")
    },
)
"""A prepared query, its ``Service`` and its ``Failover``."""
