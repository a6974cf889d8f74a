"""A setting without effect stops the node if access would be wider than configured, and otherwise warns."""

import json
import re
from typing import Any

import pytest

from kvnode.server.config import LoadedConfig, SettingError, load

TLS = ("--tls-cert-file=c", "--tls-key-file=k", "--tls-ca-file=a")

ACLS = ("--acl-enabled", "--acl-default-policy=allow")


def nested(keys: dict[str, Any]) -> str:
    """Return a JSON document for keys that are given as dotted paths."""
    document: dict[str, Any] = {}
    for path, value in keys.items():
        *parents, name = path.split(".")
        inner = document
        for parent in parents:
            inner = inner.setdefault(parent, {})
        inner[name] = value
    return json.dumps(document)


def configured(*files: dict[str, Any], flags: tuple[str, ...] = ()) -> LoadedConfig:
    return load(["--data-dir=/d", *flags, *[f"-hcl={nested(keys)}" for keys in files]], {})


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        (
            {"acl_datacenter": "dc1", "acl_default_policy": "deny"},
            {"acl_enabled": True, "acl_default_policy": "deny"},
        ),
        (
            {"acl_datacenter": "dc1", "acl.enabled": False, "acl.default_policy": "allow"},
            {"acl_enabled": True},
        ),
        (
            {"acl.enabled": True, "acl.default_policy": "deny", "acl_default_policy": "allow"},
            {"acl_default_policy": "deny"},
        ),
        (
            {"acl.enable_key_list_policy": True, "acl_enable_key_list_policy": False},
            {"acl_enable_key_list_policy": True},
        ),
        (
            {"acl.tokens.initial_management": "new", "acl_master_token": "old"},
            {"acl_initial_management": "new"},
        ),
        ({"acl_token": "t", "acl.tokens.dns": "d"}, {"acl_default_token": "t", "acl_dns_token": "d"}),
        ({"acl.enabled": False, "acl.default_policy": "deny"}, {"acl_enabled": False}),
        (
            {"http_config.allow_write_http_from": ["10.1.2.3/8"], "http_config.block_endpoints": ["/v1/acl"]},
            {"http_allow_write_from": ("10.0.0.0/8",), "http_block_endpoints": ("/v1/acl",)},
        ),
        (
            {"http_config.response_headers": {"Cache-Control": "no-store, private"}},
            {"http_response_headers": ("Cache-Control:no-store, private",)},
        ),
        ({"tls.defaults.tls_min_version": "TLSv1_3"}, {"tls_min_version": "tls13"}),
        ({"tls_min_version": "tls10"}, {"tls_min_version": "tls12"}),
        ({"addresses.http": "0.0.0.0"}, {"client": "0.0.0.0", "dns_client": "127.0.0.1"}),
        (
            {"client_addr": "0.0.0.0", "addresses.https": "127.0.0.2", "ports.http": -1, "ports.https": 1},
            {"client": "127.0.0.2", "http_port": 1},
        ),
        ({"verify_outgoing": True, "verify_server_hostname": True, "ca_path": "/ca"}, {}),
        ({"tls.https.cert_file": "c", "tls_cipher_suites": "x", "tls_min_version": "tls13"}, {}),
        ({"acl_agent_token": "t", "acl_ttl": "1s", "acl_down_policy": "extend-cache"}, {}),
        ({"primary_datacenter": "other", "limits.rpc_rate": -1, "auto_encrypt.tls": False}, {}),
    ],
)  # fmt: skip
def test_protection_takes_effect(keys: dict[str, Any], expected: dict[str, Any]) -> None:
    loaded = configured(keys, flags=TLS)
    assert {name: getattr(loaded.config, name) for name in expected} == expected
    assert loaded.notices == ()


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("acl.tokens.initial", "secret"),
        ("acl.msp_disable_bootstrap", True),
        ("acl.down_policy", "deny"),
        ("acl_down_policy", "deny"),
        ("acl_datacenter", "other"),
        ("primary_datacenter", "other"),
        ("auto_config.enabled", True),
        ("auto_encrypt.tls", True),
        ("auto_encrypt", [{"tls": True}, {"ip_san": []}]),
        ("http_config.block_endpoint", ["/v1/acl"]),
        ("http_config.block_endpoints", ["v1/acl"]),
        ("http_config.allow_write_http_from", ["office"]),
        ("http_allowed_origins", ["example.com"]),
        ("partition", "team"),
        ("serf_lan_allowed_cidrs", ["10.0.0.0/8"]),
        ("tls.https.cert_file", "c"),
        ("tls.internal_rpc.verify_incoming", True),
        ("tls.internal_rpc.verify_server_hostname", True),
        ("verify_incoming_rpc", True),
        ("verify_outgoing", True),
        ("verify_outgoing", "true"),
    ],
)
def test_protection_without_effect_stops_the_node(key: str, value: Any) -> None:
    with pytest.raises(SettingError, match=f"^{re.escape(key)} in -hcl: "):
        configured({"acl.enabled": True, "acl.default_policy": "allow", key: value})


@pytest.mark.parametrize(
    ("files", "flags", "named"),
    [
        ([{"acl_default_policy": "deny"}], (), "--acl-default-policy"),
        ([{"ports.http": -1, "ports.https": 8501}], (), "ports.https"),
        ([{"tls_verify_clients": True}], (*TLS, "--no-tls-http"), "--tls-verify-clients"),
        ([{"verify_incoming_https": True}], (*TLS, "--no-tls-http"), "verify_incoming_https"),
        ([{"verify_outgoing": True}], (*TLS, "--tls-peers=prefer"), "verify_outgoing"),
        ([{"addresses.http": "127.0.0.1"}], ("-client=0.0.0.0",), "addresses.http"),
        ([], ("-serf-lan-allowed-cidrs", "10.0.0.0/8"), "-serf-lan-allowed-cidrs"),
        (
            [{"tls.https.verify_incoming": True}, {"tls.defaults.verify_incoming": False}],
            TLS,
            "tls.https.verify_incoming",
        ),
        (
            [{"tls.defaults.tls_min_version": "TLSv1_3", "tls.https.tls_min_version": "TLSv1_2"}],
            TLS,
            "tls.defaults.tls_min_version",
        ),
        (
            [
                {
                    "verify_incoming": True,
                    "tls.defaults.ca_file": "a",
                    "tls.internal_rpc.ca_file": "b",
                }
            ],
            TLS[:2],
            "tls.internal_rpc.ca_file",
        ),
    ],
)
def test_protection_that_another_setting_defeats_stops_the_node(
    files: list[dict[str, Any]], flags: tuple[str, ...], named: str
) -> None:
    with pytest.raises(SettingError, match=f"^{re.escape(named)}"):
        configured(*files, flags=flags)


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("acl.enabeld", True),
        ("audit.enabled", True),
        ("ca_path", "/ca"),
        ("enable_agent_tls_for_checks", True),
        ("http_config.response_headers", {"Content-Length": "0"}),
        ("http_config.response_headers", {"A": "b\r\nC: d"}),
        ("limits.rpc_rate", 100),
        ("segment", "alpha"),
        ("tls.defaults.tls_cipher_suites", "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"),
        ("log-level", "debug"),
        ("acl.token_tll", "30s"),
        ("tls.https.ca_file", "a"),
        ("connect.ca_config.cert_file", "c"),
    ],
)
def test_key_that_leaves_access_unchanged_is_a_warning(key: str, value: Any) -> None:
    (notice,) = configured({"acl.enabled": True, "acl.default_policy": "allow", key: value}).notices
    assert notice.detail.startswith(f"{key} in -hcl")


@pytest.mark.parametrize(
    "node", [{"acl.enabled": True, "acl.default_policy": "deny"}, {"server": False}]
)
@pytest.mark.parametrize("key", ["acl.down_policy", "acl_down_policy"])
def test_extend_cache_names_the_setting_that_has_its_effect(key: str, node: dict[str, Any]) -> None:
    keys = {key: "extend-cache", **node}
    (notice,) = configured(keys).notices
    assert notice.detail.startswith(f"{key} in -hcl: extend-cache has no effect")
    assert "set acl_unlimited_stale_reads" in notice.detail
    assert configured(keys, flags=("--acl-unlimited-stale-reads",)).notices == ()
    assert configured(keys, flags=("--acl-enabled=false",)).notices == ()


@pytest.mark.parametrize(
    ("key", "value", "flags"),
    [
        ("acls.enabled", True, ACLS),
        ("acls", [{"enabled": True}], ACLS),
        ("acl.enabeld", True, ACLS),
        ("acl-enabled", True, ACLS),
        ("security.acl.enabled", True, ACLS),
        ("acls.defaultpolicy", "deny", ("--acl-enabled", "--acl-default-policy=deny")),
        ("bind-addr", "127.0.0.1", ("--bind=127.0.0.1",)),
        ("encrpyt", "s", ("--peer-secret-file=f",)),
        ("tls.enabled", True, TLS),
        ("verify_outgiong", True, TLS),
        ("verify-incoming", True, (*TLS, "--tls-verify-clients")),
    ],
)
def test_misspelled_protection_stops_the_node_unless_it_is_in_effect(
    key: str, value: Any, flags: tuple[str, ...]
) -> None:
    with pytest.raises(SettingError, match=f"^{re.escape(key)} in -hcl: unknown security setting"):
        configured({key: value})
    assert len(configured({key: value}, flags=flags).notices) == 1


@pytest.mark.parametrize(
    "name", ["TLS_DIR", "TLS_CERT_DIR", "ACL_FILE", "ACLS", "ACL_TOKEN", "AUDIT_LOG", "BIN"]
)
def test_variable_of_a_wrapper_script_is_a_warning(name: str) -> None:
    (notice,) = load(["--dev"], {f"KVNODE_{name}": "/etc/kvnode"}).notices
    assert notice.event == "variable_ignored"


def test_verify_incoming_with_plain_http_protects_the_peer_port() -> None:
    loaded = configured({"verify_incoming": True}, flags=(*TLS, "--no-tls-http"))
    assert [notice.event for notice in loaded.notices] == ["protection_missing"]


@pytest.mark.parametrize(
    ("flags", "port"),
    [((), -1), (("--no-tls-http",), -1), (("--no-tls-http", "--dns-port=8600"), 8600)],
)
def test_verify_incoming_turns_dns_off_by_default(flags: tuple[str, ...], port: int) -> None:
    assert configured({"verify_incoming": True}, flags=(*TLS, *flags)).config.dns_port == port


@pytest.mark.parametrize(("ports", "port"), [({}, 8600), ({"dns": 53}, 53), ({"dns": -1}, -1)])
def test_earlier_file_restores_consuls_default_dns_port(ports: dict[str, int], port: int) -> None:
    host = {"verify_incoming": True, "ports": ports}
    flags = (*TLS, "--no-tls-http")
    assert configured({"dns_port": 8600}, host, flags=flags).config.dns_port == port
    (notice,) = configured(host, flags=flags).notices
    assert ("turns DNS off" in notice.detail) == (not ports)


def test_later_file_can_withdraw_a_protection() -> None:
    assert configured({"verify_outgoing": True}, {"verify_outgoing": False}).notices == ()


def test_listener_address_overrides_client_addr_of_a_later_file() -> None:
    loaded = configured({"addresses.http": "127.0.0.1"}, {"client_addr": "0.0.0.0"})
    assert loaded.config.client == "127.0.0.1"


def test_repeated_json_blocks_are_merged() -> None:
    text = '{"acl": {"enabled": true}, "acl": {"tokens": {"default": "t"}}}'
    config = load(["--dev", "--acl-default-policy=deny", f"-hcl={text}"], {}).config
    assert (config.acl_enabled, config.acl_default_token) == (True, "t")


@pytest.mark.parametrize("name", ["KVNODE_ACL_ENABLE", "kvnode_acl_enabled", "KVNODE_TLS_VERIFY"])
def test_misspelled_security_variable_stops_the_node(name: str) -> None:
    with pytest.raises(SettingError, match=f"^{name}: unknown security setting"):
        load(["--dev"], {name: "true"})


def test_keys_for_absent_features_are_only_reported() -> None:
    keys = {"tls.grpc.verify_incoming": True, "serf_wan_allowed_cidrs": ["10.0.0.0/8"]}
    assert [notice.event for notice in configured(keys).notices] == ["member_ignored"] * 2


def test_origins_are_normalized() -> None:
    flags = ("--http-allowed-origins=HTTPS://Admin.example:443/,http://[::1]:3000",)
    origins = configured(flags=flags).config.http_allowed_origins
    assert origins == ("https://admin.example", "http://[::1]:3000")


@pytest.mark.parametrize(
    ("typo", "value", "without", "protection"),
    [
        ("acl_key_list_policy", True, ACLS, "--acl-enable-key-list-policy"),
        ("acl.tokens.management", "t", ACLS, "--acl-initial-management=t"),
        ("acl_default", "deny", ACLS, "--acl-default-policy=deny"),
        ("tls_min_verison", "tls13", TLS, "--tls-min-version=tls13"),
        ("bind_adr", "localhost", ("--bind=0.0.0.0",), "--bind=127.0.0.1"),
        ("client_adr", "127.0.0.1", ("--client=0.0.0.0",), "--client=127.0.0.1"),
        ("encrypt_key", "s" * 32, (), f"--peer-secret={'s' * 32}"),
    ],
)
def test_misspelled_protection_is_an_error_only_while_it_is_missing(
    typo: str, value: Any, without: tuple[str, ...], protection: str
) -> None:
    with pytest.raises(SettingError, match=typo):
        configured({typo: value}, flags=without)
    assert typo in str(configured({typo: value}, flags=(*without, protection)).notices)


@pytest.mark.parametrize(
    "keys", [{"acl_enabled": True}, {"acl.enabled": True}, {"acl_datacenter": "dc1"}]
)
def test_server_with_acls_needs_a_default_policy(keys: dict[str, Any]) -> None:
    with pytest.raises(
        SettingError, match=r"^--acl-default-policy .*acl\.default_policy.*: required"
    ):
        configured(keys)
    for spelling in ("acl_default_policy", "acl.default_policy"):
        assert configured(keys, {spelling: "allow"}).config.acl_enabled
    for agent in ({"server": False}, {"read_replica": True}):
        assert configured(keys, agent, flags=TLS).config.acl_enabled
