"""Parsing and validating the values of settings."""

import os
from pathlib import Path

import pytest

from kvnode.server.config import Config, SettingError, load

DIR = "--data-dir=/d"


def config(*argv: str, **environ: str) -> Config:
    return load((DIR, *argv), environ).config


def test_whitespace_and_quotes_around_values_are_stripped() -> None:
    found = config(
        KVNODE_NODE_NAME="n1\r",
        KVNODE_HTTP_PORT='"8600"\r',
        KVNODE_UI="'false' ",
        KVNODE_LOG_LEVEL=' "Warning"',
        KVNODE_ADVERTISE='""',
        KVNODE_RETRY_JOIN='"a:1, b"\r',
        KVNODE_TLS_CERT_FILE="",
        KVNODE_TICK_MS=" 50ms ",
    )
    assert (found.node_name, found.http_port, found.ui, found.log_level) == (
        "n1",
        8600,
        False,
        "warn",
    )
    assert (found.advertise, found.retry_join, found.tick_ms) == ("", ("a:1", "b"), 50)


@pytest.mark.parametrize("text", ["a,b", "a, b", "a b", "a\nb\n", '"a","b"', "'a' 'b'"])
def test_address_list_accepts_any_separator(text: str) -> None:
    assert config(KVNODE_RETRY_JOIN=text).retry_join == ("a", "b")
    assert config(f"-retry-join={text}").retry_join == ("a", "b")


def test_flags_may_be_written_with_underscores() -> None:
    assert config("--http_port=1").http_port == 1


@pytest.mark.parametrize(
    ("argument", "why"),
    [
        ("--node-name=a\nb", "'a\\nb' contains a line break"),
        ("--node-name=a\u200bb", "invisible character"),
        ("--advertise=http://h:8300", "instead of a URL: 'http://h:8300'"),
        ("--advertise=h:port", "the port is invalid: 'h:port'"),
        ("--retry-join=10.0.0.300", "neither a host name nor an IP: '10.0.0.300'"),
        ("--retry-join=a;b", "neither a host name nor an IP: 'a;b'"),
        ("--dns-servers=h/1", "neither a host name nor an IP"),
        ("--bind=0.0.0.0:8300", "includes a port"),
        ("--data-dir=/a\n/b", "contains a line break"),
        ("--node-meta=zone", "is not key:value"),
        ("--node-meta=consul-x:1", "must not begin with consul-"),
        (f"--node-meta=a:{'x' * 513}", "too long"),
        (f"--node-name={'x' * 513}", "has 513 characters"),
        ("--join-srv=a b", "neither a host name nor an IP"),
        ("--kubernetes-api=kubernetes.default:443", "begins with http:// or https://"),
        ("--node-id=abc", "is not a UUID"),
    ],
)
def test_invalid_value_error_names_the_setting_and_the_reason(argument: str, why: str) -> None:
    with pytest.raises(SettingError) as caught:
        config(argument)
    assert str(caught.value).startswith(argument.partition("=")[0] + ": ")
    assert why in str(caught.value)


def test_existing_path_with_trailing_whitespace_is_not_trimmed(tmp_path: Path) -> None:
    """Version 0.1.0 created such directories, and they contain data."""
    odd = f"{tmp_path}/data\r"
    assert load([], {"KVNODE_DATA_DIR": odd}).config.data_dir == odd.strip()
    os.mkdir(odd)
    assert load([], {"KVNODE_DATA_DIR": odd}).config.data_dir == odd


def test_pairs_are_split_in_variables_but_not_in_flags() -> None:
    assert config(KVNODE_NODE_META="zone:a,rack:b").node_meta == ("zone:a", "rack:b")
    assert config("-node-meta=why:a,b:c", "-node-meta", "zone:a").node_meta == (
        "why:a,b:c",
        "zone:a",
    )
    longest = f"{'k' * 128}:{'v' * 512}"
    assert config(f"-node-meta={longest}").node_meta == (longest,)


def test_non_utf8_secret_is_rejected_without_showing_it() -> None:
    with pytest.raises(SettingError, match=r"^KVNODE_PEER_SECRET: not valid UTF-8$"):
        config(KVNODE_PEER_SECRET="0123456789abcdef\udce9")


def test_address_templates_are_resolved() -> None:
    template = '{{ GetInterfaceIP "lo" }}'
    found = config(f"-bind={template}", f"-advertise={template}", KVNODE_CLIENT=template)
    assert (found.bind, found.advertise, found.client) == ("127.0.0.1",) * 3
    found = config(CONSUL_BIND_INTERFACE="lo", CONSUL_CLIENT_INTERFACE="lo")
    assert (found.bind, found.client) == ("127.0.0.1", "127.0.0.1")
    with pytest.raises(SettingError, match=r"^-bind: no interface nix .*available: lo \(127"):
        config('-bind={{ GetInterfaceIP "nix" }}')
    with pytest.raises(SettingError, match=r"^-bind: .*supported templates are GetPrivateIP"):
        config("-bind={{ GetAllInterfaces }}")


@pytest.mark.parametrize(
    "text", ["127.0.0.1 127.0.0.2", "127.0.0.1, ::1", "::", "[::]", "*", "localhost"]
)
def test_client_accepts_several_addresses_but_bind_does_not(text: str) -> None:
    assert config(f"-client={text}").client == text
    if " " in text:
        with pytest.raises(SettingError, match=r"^-bind: "):
            config(f"-bind={text}")


def test_unix_socket_is_rejected() -> None:
    with pytest.raises(SettingError, match=r"^--client: .* is a Unix socket"):
        config("--client=unix:///run/kvnode")
