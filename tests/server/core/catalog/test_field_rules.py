"""Every field that Consul documents is implemented, safely ignored, or rejected by name."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from kvnode.common.gocompat.go_json import JsonFields
from kvnode.server.config.definitions import take_definitions
from kvnode.server.config.files import read_document
from kvnode.server.core.catalog import definitions as bodies
from kvnode.server.core.catalog import field_rules
from kvnode.server.core.catalog.errors import InvalidDefinition
from kvnode.server.core.catalog.field_rules import FieldChecker, FieldRules, normalize_name
from kvnode.server.core.feature_levels import level_of
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.encoding.catalog import CheckDefinition

DOCUMENTED: dict[str, tuple[FieldRules, str]] = {
    "agent/service/register": (
        field_rules.SERVICE,
        "Name ID Tags Address TaggedAddresses Meta Port Ports Kind Proxy Connect Check Checks "
        "EnableTagOverride Weights Token Locality SocketPath",
    ),
    "agent/check/register": (
        field_rules.CHECK,
        "Name ID CheckID Interval Notes DeregisterCriticalServiceAfter Args ScriptArgs AliasNode "
        "AliasService DockerContainerID Shell GRPC GRPCUseTLS H2PING H2PingUseTLS HTTP Method Body "
        "DisableRedirects Header Timeout OutputMaxSize TLSServerName TLSSkipVerify TCP TCPUseTLS UDP "
        "OSService TTL ServiceID Status SuccessBeforePassing FailuresBeforeWarning "
        "FailuresBeforeCritical Token",
    ),
    "agent/check/update": (field_rules.STATUS, "Status Output"),
    "catalog/register": (
        field_rules.CATALOG,
        "ID Node Address Datacenter TaggedAddresses NodeMeta Service Check Checks SkipNodeUpdate",
    ),
    "catalog/register Service": (
        field_rules.CATALOG_SERVICE,
        "ID Service Tags Address TaggedAddresses Meta Port Weights EnableTagOverride Proxy Connect "
        "Kind CreateIndex ModifyIndex",
    ),
    "catalog/register Check": (
        field_rules.CATALOG_CHECK,
        "Node CheckID Name Notes Status Output ServiceID ServiceName ServiceTags Type Definition "
        "CreateIndex ModifyIndex",
    ),
    "catalog/register Definition": (
        field_rules.CATALOG_DEFINITION,
        "HTTP Header Method Body TLSServerName TLSSkipVerify TCP UDP Interval Timeout "
        "DeregisterCriticalServiceAfter",
    ),
    "catalog/deregister": (field_rules.DEREGISTRATION, "Node Datacenter CheckID ServiceID Address"),
    "txn": (field_rules.TXN, "KV Node Service Check"),
    "txn KV": (field_rules.TXN_KV, "Verb Key Value Flags Index Session"),
}


@pytest.mark.parametrize("body", DOCUMENTED)
def test_each_documented_field_is_in_exactly_one_list(body: str) -> None:
    rules, documented = DOCUMENTED[body]
    lists: tuple[Any, ...] = (rules.implemented, rules.ignored, rules.rejected)
    for name in documented.split():
        assert sum(normalize_name(name) in each for each in lists) == 1, name
    assert all(rules.ignored.values())


def service(**given: Any) -> Register:
    body = json.dumps({"Name": "web", **given}).encode()
    return bodies.agent_service(body, "n1", replace_checks=False)


def check(**given: Any) -> Register:
    return bodies.agent_check(json.dumps({"Name": "c", **given}).encode(), "n1")


def catalog(**given: Any) -> Register:
    return bodies.catalog_registration(
        json.dumps({"Node": "n", "Address": "a", **given}).encode(), "dc1"
    )


LOOK = {"HTTP": "http://127.0.0.1/", "Interval": "10s"}


@pytest.mark.parametrize(
    ("make", "given", "named"),
    [
        (service, {"Ports": [{"Name": "a", "Port": 1}, {"Name": "b", "Port": 2}]}, "only one port"),
        (service, {"Port": 2, "Ports": [{"Name": "a", "Port": 1}]}, "Port .2. and .*1. differ"),
        (service, {"Ports": [{"Name": "a", "Prot": 1}]}, "Ports has no Port"),
        (service, {"Ports": [{"Port": "1"}]}, "Ports.Port of type int"),
        (service, {"SocketPath": "/s"}, "SocketPath"),
        (service, {"connect": {"sidecar_service": {}}}, "Connect"),
        (service, {"Namespace": "team"}, "Namespace"),
        (service, {"Tag": ["a"]}, "Tag"),
        (service, {"Check": LOOK | {"Intervall": "1s"}}, "Intervall"),
        (check, {"OSService": "sshd", "Interval": "1s"}, "OSService"),
        (catalog, {"Service": {"Service": "s", "Ports": [1]}}, "Ports"),
        (catalog, {"Check": {"Name": "c", "Definition": {"OSService": "x"}}}, "OSService"),
        (catalog, {"NodeMetas": {"a": "b"}}, "NodeMetas"),
    ],
)
def test_unsupported_field_is_rejected_by_name(
    make: Callable[..., Register], given: dict[str, Any], named: str
) -> None:
    with pytest.raises(InvalidDefinition, match=named):
        make(**given)


ONE_PORT = [{"Name": "http", "Port": 8080, "Default": True}]


@pytest.mark.parametrize(
    "given",
    [
        {"Ports": ONE_PORT},
        {"Ports": ONE_PORT, "Port": 0},
        {"Ports": ONE_PORT, "port": 8080},
        {"ports": [{"port": 8080}]},
        {"Ports": [], "Port": 8080, "Exports": "an unknown field, not a typo"},
    ],
)
def test_list_of_one_port_is_that_port(given: dict[str, Any]) -> None:
    assert service(Address="192.0.2.1", **given) == service(Address="192.0.2.1", Port=8080)
    expected = catalog(Service={"Service": "s", "ID": "s", "Port": 8080})
    record = {"Service": "s", "ID": "s", **given}
    assert catalog(Service=record) == expected
    operation = JsonFields({"Node": "n", "Service": record}, "", "")
    assert bodies.txn_record(FieldChecker(), "Service", operation)[0] == expected.service


@pytest.mark.parametrize(
    "ports",
    [
        'ports = [{ name = "http", port = 8080, default = true }]',
        'ports { name = "http" port = 8080 }',
        "port = 8080 ports {}",
    ],
)
def test_list_of_one_port_in_a_file_is_that_port(ports: str, tmp_path: Path) -> None:
    file = tmp_path / "web.hcl"
    file.write_text(f'service {{ name = "web" {ports} }}')
    [definition] = take_definitions(read_document(file, "auto", []), file.name)
    assert service(**definition.body) == service(Port=8080)


def test_unsupported_fields_with_empty_values_are_accepted() -> None:
    """Clients send every field of their types, including values that they have read."""
    read = {
        "Kind": "", "Proxy": {"MeshGateway": {}, "Expose": {}}, "Connect": {}, "Namespace": "default",
        "SocketPath": "", "Ports": None, "CreateIndex": 7, "ModifyIndex": 9,
    }  # fmt: skip
    found = catalog(Service={"Service": "s", **read}, Check={"Name": "c", "ServiceTags": ["a"]})
    assert found.service is not None
    assert found.service.name == "s"
    nothing = {"FailuresBeforeCritical": 1, "DisableRedirects": False, "UDP": "", "Token": "t"}
    assert check(**LOOK, **nothing).checks[0].type == "http"


def test_thresholds_are_ignored_for_a_ttl_check() -> None:
    """In Consul, thresholds apply only to checks that the agent runs itself."""
    [found] = check(TTL="10s", FailuresBeforeCritical=3).checks
    assert found.definition == CheckDefinition(ttl_ns=10**10)


@pytest.mark.parametrize(
    ("given", "kind", "use_tls"),
    [
        ({"UDP": "h:1"}, "udp", False),
        ({"GRPC": "h:1"}, "grpc", False),
        ({"grpc": "h:1/s", "grpc_use_tls": True}, "grpc", True),
        ({"H2PING": "h:1"}, "h2ping", True),
        ({"h2ping": "h:1", "h2ping_use_tls": False}, "h2ping", False),
        ({"alias_service": "db", "Interval": ""}, "alias", False),
    ],
)
def test_newer_check_types_require_feature_level_two(
    given: dict[str, Any], kind: str, use_tls: bool
) -> None:
    command = check(**{"Interval": "1s"} | given)
    [parsed] = command.checks
    assert (parsed.type, level_of(command)) == (kind, 2)
    assert (parsed.definition.grpc_use_tls or parsed.definition.h2ping_use_tls) == use_tls
    with pytest.raises(InvalidDefinition, match=f"has fields for http and {kind}"):
        check(**given | LOOK)


def test_tls_flags_of_other_check_types_do_not_raise_the_feature_level() -> None:
    assert level_of(check(**LOOK, GRPCUseTLS=True, H2PingUseTLS=True)) == 0


def test_only_effective_thresholds_raise_the_feature_level() -> None:
    """Version 0.1.0 has no thresholds, so a threshold of 1 must not require a newer version."""
    given = {"disable_redirects": True, "tls_server_name": "h", "FailuresBeforeCritical": 3}
    definition = (
        check(**LOOK, **given, SuccessBeforePassing=2, FailuresBeforeWarning=1).checks[0].definition
    )
    assert definition[10:16] == (True, "h", False, 2, 1, 3)
    assert level_of(definition) == 1
    ones = dict.fromkeys(field_rules.THRESHOLDS, 1)
    assert level_of(check(**LOOK, **ones).checks[0].definition) == 0


@pytest.mark.parametrize(
    ("given", "reason"),
    [
        ({"FailuresBeforeWarning": 2}, "FailuresBeforeWarning can't be higher than"),
        ({"OutputMaxSize": -1}, "MaxOutputMaxSize must be positive"),
        ({"FailuresBeforeCritical": "3"}, "cannot unmarshal string"),
    ],
)
def test_invalid_numbers_are_rejected(given: dict[str, Any], reason: str) -> None:
    with pytest.raises(InvalidDefinition, match=reason):
        check(TTL="10s", **given)


@pytest.mark.parametrize("given", [{"Extra": 1}, {"Locality": {"Region": "r"}}])
def test_fields_without_effect_are_ignored(given: dict[str, Any]) -> None:
    """Version 0.1.0 ignored them too, and existing clients send them."""
    assert service(**given) == service()
