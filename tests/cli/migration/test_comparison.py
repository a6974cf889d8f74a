"""The rules of ``migrate check``. tests/suites/migration runs the command with a real Consul."""

import json
import sys
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from kvnode.cli.migration.comparison import compare_clusters, messages
from kvnode.cli.migration.findings import Level
from kvnode.cli.migration.inventory import (
    ConsulInventory,
    Grantee,
    Instance,
    InstanceRecords,
    KvnodeInventory,
    Labeled,
    Member,
    Policy,
)
from kvnode.cli.migration.reader import _registration
from kvnode.cli.migration.setting_rules import NOT_COMPARED, RULES
from kvnode.client import KVPair, Source
from kvnode.server.agent.effective_settings import describe_settings
from kvnode.server.agent.tasks.security import read_secrets
from kvnode.server.config.settings import SETTINGS, Config

WEB = Instance("web", "192.0.2.1", 80, ("v1",))
KEY = KVPair(
    key="a", value=b"1", flags=0, create_index=5, modify_index=5, lock_index=1, session="s"
)
SESSION = {
    "Node": "web1",
    "TTL": "9s",
    "NodeChecks": ["serfHealth"],
    "CreateIndex": 4,
    "Behavior": "release",
}
NEWER_CONSUL = {
    "NodeName": "web1",
    "ServerMode": True,
    "Datacenter": "dc1",
    "ACLsEnabled": True,
    "ACLTokens.ACLDNSToken": "hidden",
    "KVMaxValueSize": 10,
    "HTTPAddrs": ["tcp://127.0.0.1:8500"],
    "HTTPSAddrs": [],
    "DNSAddrs": [],
    "RequestLimitsMode": 0,
    "RequestLimitsReadRate": sys.float_info.max,
    "TLS": {},
    "TLS.HTTPS.VerifyIncoming": True,
    "TLS.InternalRPC.VerifyIncoming": False,
}


def check(check_id: str, kind: str = "", node: str = "web1", **fields: str) -> dict[str, str]:
    record = {"Node": node, "CheckID": check_id, "Type": kind, "Status": "passing", "Output": ""}
    return record | {"ServiceID": "web-1"} | fields


def on(
    *nodes: str, instance: Instance = WEB, checks: tuple = (), **fields: Any
) -> list[InstanceRecords]:
    return [InstanceRecords(instance, node, {"ID": "web-1", **fields}, [*checks]) for node in nodes]


def members(name: str = "n1", **settings: Any) -> list[Member]:
    config = replace(Config(acl_enabled=True, acl_default_policy="deny"), **settings)
    return [
        Member(
            name,
            True,
            json.loads(describe_settings(config, config, None, (), read_secrets(config))),
        )
    ]


def keys(**change: Any) -> Source:
    return Source(prefix="", pairs={"a": replace(KEY, **change)})


CONSUL = ConsulInventory(
    keys=keys(),
    first_key_index=7,
    key_index=7,
    highest_index=9,
    default_policy="deny",
    config=NEWER_CONSUL,
    sessions={"s": SESSION},
    registrations=on("web1"),
    checks=[check("serfHealth"), check("serfHealth", node="web2")],
)
KVNODE = KvnodeInventory(
    keys=keys(),
    key_index=10,
    migration_index=6,
    default_policy="deny",
    members=members(),
    sessions={"s": SESSION},
    registrations=on("_cluster"),
    checks=[check("serfHealth", node="web2")],
)
QUOTA = {"Prefix": "a", "Keys": 1, "Bytes": 1, "MaxKeys": 2, "MaxBytes": 0}


def failed(consul: ConsulInventory, kvnode: KvnodeInventory) -> list[str]:
    problems = messages(compare_clusters(consul, kvnode), Level.PROBLEM)
    return [subject for subject, lines in problems.items() if lines]


def test_every_setting_with_a_consul_name_is_compared_or_has_a_reason() -> None:
    declared = {name for name, each in SETTINGS.items() if each.consul_json or each.consul_flags}
    excused = {name for names in NOT_COMPARED.values() for name in names}
    assert declared - RULES.keys() == excused
    assert RULES.keys() <= SETTINGS.keys()


@pytest.mark.parametrize(
    ("change", "config", "expected"),
    [
        ({}, {"BindAddr": "0.0.0.0"}, "--peer-secret-file"),
        ({}, {"BindAddr": "127.0.0.1"}, ""),
        ({"encrypts_gossip": True}, {}, ""),
        ({"default_policy": ""}, {"ACLsEnabled": False}, ""),
        ({"encrypts_gossip": True, "default_policy": "allow"}, {}, "acl.default_policy"),
    ],
)
def test_configuration_with_which_a_node_would_exit_is_named(
    change: dict[str, Any], config: dict[str, Any], expected: str
) -> None:
    consul = replace(CONSUL, config=CONSUL.config | config, **change)
    notes = messages(compare_clusters(consul, KVNODE), Level.NOTE)["settings"]
    found = [expected in line for line in notes if "configuration of" in line]
    assert found == ([True] if expected else [])


def test_allow_none_does_not_count_as_authentication() -> None:
    consul = replace(CONSUL, encrypts_gossip=True)
    assert failed(consul, replace(KVNODE, members=members(peer_secret="s" * 32))) == []
    assert failed(consul, replace(KVNODE, members=members(peer_secret="allow-none"))) == [
        "settings"
    ]


def test_manual_names_every_compared_setting() -> None:
    page = (Path(__file__).parents[3] / "docs/reference/migration-check.md").read_text()
    assert [name for name in RULES if f"`{name}`" not in page] == []


@pytest.mark.parametrize("name", ["acl_dns_token", "dns_only_passing"])
def test_setting_that_consul_does_not_show_is_named(name: str) -> None:
    gaps = messages(compare_clusters(CONSUL, KVNODE), Level.NOT_COMPARED)
    assert any(line.startswith(name) for line in gaps["settings"])


@pytest.mark.parametrize(
    ("change", "subjects"),
    [
        ({}, []),
        ({"key_index": 9}, ["indexes"]),
        ({"members": members(acl_enabled=False)}, ["settings"]),
        ({"members": members(datacenter="dc2")}, ["settings"]),
        ({"members": members(datacenter="DC1")}, []),
        ({"members": members(value_bytes_max=9)}, ["settings"]),
        ({"members": members(value_bytes_max=11)}, []),
        ({"members": members(client_reads_per_s=5)}, []),
        (
            {"members": members(client_reads_per_s=5, client_requests_mode="enforcing")},
            ["settings"],
        ),
        ({"quotas": [QUOTA]}, []),
        ({"quotas": [QUOTA | {"Keys": 2}]}, ["settings"]),
        ({"registrations": on("web1", instance=WEB._replace(tags=()))}, ["services"]),
        ({"registrations": on("server")}, ["services"]),
        ({"registrations": on("server", "_cluster")}, ["services"]),
        ({"registrations": on("web1")}, []),
        ({"keys": keys(value=b"2")}, ["keys"]),
        ({"keys": keys(ttl="1h")}, ["keys"]),
        ({"keys": keys(lock_index=2)}, ["locks"]),
        ({"keys": keys(modify_index=6)}, []),
        ({"migration_index": 0}, ["locks"]),
        ({"sessions": {}}, ["locks"]),
        ({"sessions": {"s": SESSION | {"Behavior": "delete"}}}, ["locks"]),
    ],
)
def test_difference_fails_only_its_subject(change: dict, subjects: list[str]) -> None:
    assert failed(CONSUL, replace(KVNODE, **change)) == subjects


@pytest.mark.parametrize(
    ("change", "subjects"),
    [
        ({"client_agents": {"web1"}}, ["sessions"]),
        ({"client_agents": {"web2"}}, []),
        ({"key_index": 8}, ["indexes"]),
        ({"registrations": on("web1", FutureField=1)}, ["services"]),
        ({"registrations": on("web1", FutureField="", Namespace="default")}, []),
        ({"config": NEWER_CONSUL | {"HTTPSAddrs": ["tcp://127.0.0.1:8501"]}}, ["settings"]),
        ({"config": NEWER_CONSUL | {"HTTPAddrs": ["unix:///run/consul"]}}, ["features"]),
        ({"config": NEWER_CONSUL | {"MaxQueryTime": "1m0s"}}, []),
    ],
)
def test_state_of_consul_fails_only_its_subject(change: dict, subjects: list[str]) -> None:
    assert failed(replace(CONSUL, **change), KVNODE) == subjects


@pytest.mark.parametrize("change", [{"client": "0.0.0.0"}, {"tls_cert_file": "tls.crt"}])
@pytest.mark.parametrize("is_server", [True, False])
def test_listener_must_match_only_on_a_host(change: dict, is_server: bool) -> None:
    consul = replace(CONSUL, config=NEWER_CONSUL | {"ServerMode": is_server})
    kvnode = replace(KVNODE, members=members("web1", **change))
    assert failed(consul, kvnode) == ([] if is_server else ["settings"])


LOCAL, EXPOSED = ["tcp://127.0.0.1:1"], ["tcp://0.0.0.0:1"]
LACKS_HTTPS = (
    "HTTPS beyond loopback (tls_client) is enabled in Consul, but disabled in kvnode; set tls_port"
)
BOTH_PORTS = {"tls_cert_file": "tls.crt", "tls_http": False, "tls_port": 8511}


@pytest.mark.parametrize(
    ("http", "https", "settings", "problem"),
    [
        (LOCAL, LOCAL, BOTH_PORTS, ""),
        (LOCAL, EXPOSED, BOTH_PORTS | {"tls_client": "0.0.0.0"}, ""),
        (LOCAL, EXPOSED, BOTH_PORTS, "HTTPS beyond loopback"),
        (LOCAL, EXPOSED, BOTH_PORTS | {"client": "0.0.0.0"}, "HTTP beyond loopback"),
        (LOCAL, [], BOTH_PORTS, ""),
        ([], LOCAL, BOTH_PORTS, "the protocol"),
        ([], EXPOSED, BOTH_PORTS | {"http_port": -1, "tls_client": "0.0.0.0"}, ""),
        (LOCAL, [], BOTH_PORTS | {"http_port": -1}, "the protocol"),
        (LOCAL, LOCAL, {}, ""),
        (LOCAL, EXPOSED, {}, LACKS_HTTPS),
        (LOCAL, EXPOSED, {"client": "0.0.0.0"}, "HTTP beyond loopback (client) is disabled in"),
        (LOCAL, EXPOSED, {"client": "0.0.0.0", "tls_cert_file": "tls.crt"}, ""),
        (EXPOSED, EXPOSED, {"client": "0.0.0.0"}, ""),
        (EXPOSED, EXPOSED, {"client": "0.0.0.0", "tls_cert_file": "tls.crt"}, ""),
        (EXPOSED, [], BOTH_PORTS | {"client": "0.0.0.0"}, "HTTPS beyond loopback"),
        ([], LOCAL, BOTH_PORTS | {"tls_http": True, "client": "::", "tls_client": "::1"}, "HTTPS"),
        (LOCAL, LOCAL, {"tls_cert_file": "tls.crt"}, ""),
    ],
)
def test_each_port_of_a_host_is_compared(
    http: list[str], https: list[str], settings: dict, problem: str
) -> None:
    listeners = {"HTTPAddrs": http, "HTTPSAddrs": https, "TLS.HTTPS.VerifyIncoming": False}
    consul = replace(CONSUL, config=NEWER_CONSUL | listeners | {"ServerMode": False})
    findings = compare_clusters(consul, replace(KVNODE, members=members("web1", **settings)))
    problems = messages(findings, Level.PROBLEM)["settings"]
    assert [line[: len(problem)] for line in problems] == ([problem] if problem else [])


@pytest.mark.parametrize("is_server", [True, False])
@pytest.mark.parametrize(
    ("http", "client", "is_bypassed"),
    [(LOCAL, "0.0.0.0", True), (LOCAL, "127.0.0.1", False), (EXPOSED, "0.0.0.0", False)],
)
def test_plain_port_must_not_bypass_consuls_client_certificates(
    http: list[str], client: str, is_bypassed: bool, is_server: bool
) -> None:
    listeners = {"HTTPAddrs": http, "HTTPSAddrs": EXPOSED, "ServerMode": is_server}
    consul = replace(CONSUL, config=NEWER_CONSUL | listeners)
    ours = members("web1", **BOTH_PORTS, client=client, tls_client="::", tls_verify_clients=True)
    problems = messages(compare_clusters(consul, replace(KVNODE, members=ours)), Level.PROBLEM)
    assert ["bypasses" in line for line in problems["settings"]] == [True] * is_bypassed


@pytest.mark.parametrize(
    ("theirs", "ours", "node", "blocks"),
    [
        ([check("a", "http")], [check("b", "http")], "_cluster", False),
        ([check("a", "http")], [check("a", "http")], "web1", True),
        ([check("a", "http")], [check("a", "tcp")], "_cluster", True),
        ([check("a", "script")], [check("b", "tcp")], "_cluster", False),
        ([check("a", "script")], [check("a", "ttl")], "_cluster", True),
        ([], [check("a", "tcp")], "_cluster", False),
        ([check("a", Status="warning")], [check("a", Status="critical")], "_cluster", True),
        (
            [check("a", "http", Output="HTTP GET http://localhost:80/up: 200 OK")],
            [check("a", "http", Output="HTTP GET http://[2001:db8::1]:80/up: 200 OK")],
            "_cluster",
            False,
        ),
    ],
)
def test_check_needs_an_equivalent(theirs: tuple, ours: tuple, node: str, blocks: bool) -> None:
    consul = replace(CONSUL, registrations=on("web1", checks=theirs))
    kvnode = replace(KVNODE, registrations=on(node, checks=ours))
    assert failed(consul, kvnode) == ["services"] * blocks


@pytest.mark.parametrize(
    ("node", "fields", "settings", "is_named"),
    [
        ("web1", {"Port": 80}, {}, True),
        ("web1", {"Port": 80, "Address": WEB.address}, {}, False),
        ("web1", {}, {}, False),
        ("web2", {"Port": 80}, {}, False),  # its agent has a successor
        ("web1", {"Port": 80}, {"direct_clients": True}, False),
        ("web1", {"Port": 80}, {"cluster_hosts": ()}, False),
    ],
)
def test_service_that_relies_on_its_agents_address_is_named(
    node: str, fields: dict, settings: dict, is_named: bool
) -> None:
    consul = replace(CONSUL, registrations=on(node, **fields))
    servers = members(**{"cluster_hosts": ("lb",), **settings})
    kvnode = replace(KVNODE, members=servers, registrations=[])
    problems = str(messages(compare_clusters(consul, kvnode), Level.PROBLEM))
    assert ("the service web cannot be registered" in problems) == is_named


def test_id_that_several_nodes_share_may_change() -> None:
    second = WEB._replace(port=81)
    consul = replace(CONSUL, registrations=on("web1") + on("web2", instance=second))
    moved = on("_cluster") + on("_cluster", instance=second, ID="web-2")
    assert failed(consul, replace(KVNODE, registrations=moved)) == []


@pytest.mark.parametrize(
    ("session", "in_consul", "subjects"),
    [
        ({}, keys(session=None, modify_index=8), []),
        ({"Behavior": "delete"}, Source.of(()), []),
        ({}, Source.of(()), ["keys", "indexes"]),
        ({}, keys(session=None, modify_index=8, value=b"2"), ["keys", "locks", "indexes"]),
        ({}, keys(session=None, modify_index=7), ["indexes"]),
        ({"Behavior": "delete"}, keys(session=None, modify_index=8), ["locks", "indexes"]),
        ({"TTL": ""}, keys(session=None, modify_index=8), ["locks", "indexes"]),
        ({"CreateIndex": 11}, keys(session=None, modify_index=8), ["locks", "indexes"]),
    ],
)
def test_only_the_effects_of_expiry_are_disregarded(
    session: dict, in_consul: Source, subjects: list[str]
) -> None:
    consul = replace(CONSUL, sessions={}, keys=in_consul, key_index=8)
    assert failed(consul, replace(KVNODE, sessions={"s": SESSION | session})) == subjects


@pytest.mark.parametrize(("seconds", "subjects"), [(0, []), (1, ["acls"])])
def test_token_is_disregarded_once_it_has_expired(seconds: int, subjects: list[str]) -> None:
    token = Labeled("the token", {"ExpirationTime": CONSUL.read_by + timedelta(seconds=seconds)})
    assert failed(CONSUL, replace(KVNODE, acls={"token/t": token})) == subjects


@pytest.mark.parametrize(("node", "subjects"), [("web1", ["sessions"]), ("web2", [])])
def test_session_without_a_ttl_needs_a_member(node: str, subjects: list[str]) -> None:
    sessions = {"s": SESSION | {"Node": node, "TTL": ""}}
    assert (
        failed(replace(CONSUL, sessions=sessions), replace(KVNODE, sessions=sessions)) == subjects
    )


@pytest.mark.parametrize(
    ("rules", "is_reported"),
    [
        (['session "web1" { policy = "write" }'], True),
        (['session_prefix "web" { policy = "write" }'], True),
        (['node "web1" { policy = "read" }'], True),
        (["session {{"], True),
        (['node "web1" { policy = "deny" }', 'node_prefix "" { policy = "read" }'], True),
        (['node "web2" { policy = "deny" }', 'node_prefix "" { policy = "read" }'], False),
        (['node "db1" { policy = "deny" }', 'node_prefix "" { policy = "read" }'], False),
        (['node "web1" { policy = "deny" }'], False),
        (['session "web2" { policy = "write" }'], False),
        (['node "web1" { policy = "write" }'], False),
        (['session "web1" { policy = "write" }', 'session_prefix "" { policy = "write" }'], False),
    ],
)
def test_policy_is_reported_if_its_access_changes(rules: list[str], is_reported: bool) -> None:
    policies = {str(number): Policy("p", text) for number, text in enumerate(rules)}
    consul = replace(CONSUL, policies=policies, grantees={Grantee(frozenset(policies))})
    assert failed(consul, KVNODE) == ["policies"] * is_reported


def test_service_identity_covers_a_rule_for_reading_a_node() -> None:
    policies = {"0": Policy("p", 'node "web1" { policy = "read" }')}
    grantee = Grantee(frozenset(policies), has_service_identity=True)
    assert failed(replace(CONSUL, policies=policies, grantees={grantee}), KVNODE) == []


@pytest.mark.parametrize(("node", "subjects"), [("web2", []), ("external", ["services"])])
def test_empty_check_type_is_unknown_only_at_an_agent(node: str, subjects: list[str]) -> None:
    nodes = {node: {"Address": "192.0.2.1"}}
    theirs = check("ssh", "", node, ServiceID="")
    consul = replace(CONSUL, nodes=nodes, checks=[*CONSUL.checks, theirs])
    kvnode = replace(KVNODE, nodes=nodes, checks=[*KVNODE.checks, theirs | {"Type": "tcp"}])
    assert failed(consul, kvnode) == subjects


@pytest.mark.parametrize(
    ("node", "meta", "is_synced"),
    [
        ("k8s-sync", {"external-source": "kubernetes"}, True),
        ("cluster-2", {"external-source": "kubernetes", "external-k8s-ns": "shop"}, True),
        ("web1", {"external-source": "kubernetes"}, False),
        ("k8s-sync", {"external-source": "terraform"}, False),
        ("k8s-sync", None, False),
    ],
)
def test_instance_of_consul_k8s_blocks_the_switch(
    node: str, meta: dict[str, str] | None, is_synced: bool
) -> None:
    consul, kvnode = (replace(each, registrations=on(node, Meta=meta)) for each in (CONSUL, KVNODE))
    assert failed(consul, kvnode) == ["features"] * is_synced
    problems = messages(compare_clusters(consul, kvnode), Level.PROBLEM)["features"]
    assert all("syncServices" in line and node in line for line in problems)


HTTP_PORT = {"Name": "http", "Port": 80, "Default": True}


@pytest.mark.parametrize(
    ("fields", "subjects"),
    [
        ({"Port": 0, "Ports": [HTTP_PORT]}, []),
        ({"Port": 80, "Ports": [HTTP_PORT]}, []),
        ({"Port": 0, "Ports": [HTTP_PORT | {"Port": 81}]}, ["services"]),
        ({"Port": 80, "Ports": [{"Name": "http"}]}, ["services"]),
        ({"Port": 80, "Ports": [HTTP_PORT, {"Name": "admin", "Port": 81}]}, ["services"]),
    ],
)
def test_list_of_one_port_equals_that_port(fields: dict, subjects: list[str]) -> None:
    def read(ports: dict) -> list[InstanceRecords]:
        service = {"ID": "web-1", "Service": "web", "Address": "192.0.2.1", "Tags": [], **ports}
        return [_registration({"Node": {"Node": "web1"}, "Service": service, "Checks": []})]

    consul = replace(CONSUL, registrations=read(fields))
    assert failed(consul, replace(KVNODE, registrations=read({"Port": 80}))) == subjects
