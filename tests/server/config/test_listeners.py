"""``tls_port`` and Consul's ``ports.https`` open a second port, to which Consul's protections apply."""

import pytest

from kvnode.server.config import LoadedConfig, SettingError, load
from kvnode.server.config.listeners import http_listeners
from kvnode.server.config.loading import load_with_errors

TLS = ("--tls-cert-file=c", "--tls-key-file=k", "--tls-ca-file=a")
BOTH = "tls_http = false\ntls_port = 8501\n"
LOCAL_HTTP = "http://127.0.0.1:8500"
LOCAL_HTTPS = "https://127.0.0.1:8501"
PORTS = "ports { http = 8500, https = 8501 }\n"
ONLY_HTTPS = "ports { http = -1, https = 8501 }\n"


def configured(hcl: str, *flags: str, **environ: str) -> LoadedConfig:
    return load(["--data-dir=/d", *TLS, f"-hcl={hcl}", *flags], environ)


def urls(loaded: LoadedConfig) -> list[str]:
    listeners = http_listeners(loaded.config)
    return [f"http{'s' * each.is_tls}://{each.hosts}:{each.port}" for each in listeners]


@pytest.mark.parametrize(
    ("hcl", "url"),
    [
        ("ports { https = -1 }", "https://127.0.0.1:8500"),
        ("ports { https = 0 }", "https://127.0.0.1:8500"),
        ("ports { https = 8500 }", "https://127.0.0.1:8500"),
        ("ports { https = 8501 }\ntls_port = -1", "https://127.0.0.1:8500"),
        ('addresses { https = "unix:///s" }\ntls_http = false', LOCAL_HTTP),
        ('ports { http = -1, https = 8501 }\naddresses { https = "::" }', "https://:::8501"),
        ('tls_client = "0.0.0.0"\ntls_http = false', LOCAL_HTTP),
    ],
)
def test_configuration_without_tls_port_has_one_listener(hcl: str, url: str) -> None:
    assert urls(configured(hcl)) == [url]


def test_other_names_for_an_https_port_only_point_to_tls_port() -> None:
    loaded = configured("https_port = 2\ntls_http = false", KVNODE_HTTPS_PORT="4")
    assert urls(loaded) == [LOCAL_HTTP]
    hints = [notice.detail.lower().replace("-", "_") for notice in loaded.notices]
    assert ["tls_port" in hint for hint in hints] == [True]


@pytest.mark.parametrize(
    ("hcl", "expected"),
    [
        (BOTH, [LOCAL_HTTP, "https://127.0.0.1:8501"]),
        ("tls_port = 8501", ["https://127.0.0.1:8500", "https://127.0.0.1:8501"]),
        (BOTH + 'tls_client = "0.0.0.0"', [LOCAL_HTTP, "https://0.0.0.0:8501"]),
        (BOTH + 'addresses { https = "0.0.0.0" }', [LOCAL_HTTP, "https://0.0.0.0:8501"]),
        (
            BOTH + 'client_addr = "0.0.0.0"\naddresses { http = "127.0.0.1" }',
            [LOCAL_HTTP, "https://0.0.0.0:8501"],
        ),
        (
            BOTH + 'addresses { http = "0.0.0.0" }',
            ["http://0.0.0.0:8500", "https://127.0.0.1:8501"],
        ),
        (BOTH + "ports { http = -1, https = 8501 }", ["https://127.0.0.1:8501"]),
        (BOTH + 'tls { https { cert_file = "c" } }', [LOCAL_HTTP, "https://127.0.0.1:8501"]),
    ],
)
def test_tls_port_adds_a_listener(hcl: str, expected: list[str]) -> None:
    loaded = configured(hcl)
    assert urls(loaded) == expected
    assert loaded.notices == ()


@pytest.mark.parametrize(
    ("hcl", "flags", "host"),
    [
        ('client_addr = "0.0.0.0"', ["-client=127.0.0.1"], "127.0.0.1"),
        ('client_addr = "0.0.0.0"', ['-hcl=client = "127.0.0.1"'], "127.0.0.1"),
        ('client_addr = "::1"\nclient = "::"', ['-hcl=client_addr = "::1"'], "::1"),
        ('addresses { http = "10.0.0.5" }', ["-client=10.0.0.5"], "10.0.0.5"),
        ('tls_client = "::"', ["-client=127.0.0.1"], "::"),
    ],
)
def test_tls_port_follows_the_general_address_with_the_highest_precedence(
    hcl: str, flags: list[str], host: str
) -> None:
    loaded = configured(BOTH + 'addresses { http = "127.0.0.1" }', f"-hcl={hcl}", *flags)
    assert urls(loaded)[1] == f"https://{host}:8501"


def test_tls_port_from_a_flag_or_variable_decides_how_consuls_keys_apply() -> None:
    hcl = 'ports { http = -1, https = 8501 }\naddresses { https = "0.0.0.0" }\n'
    assert urls(configured(hcl, "--tls-port=8502")) == ["https://0.0.0.0:8502"]
    assert urls(configured(hcl + "tls_port = 8502", KVNODE_TLS_PORT="-1")) == [
        "https://0.0.0.0:8501"
    ]


@pytest.mark.parametrize(
    ("hcl", "flags", "expected"),
    [
        (PORTS, [], [LOCAL_HTTP, LOCAL_HTTPS]),
        ("ports { https = 8501 }", [], [LOCAL_HTTP, LOCAL_HTTPS]),
        ("", ["-https-port", "8501"], [LOCAL_HTTP, LOCAL_HTTPS]),
        ("ports { https = 1 }", ["-https-port=8501"], [LOCAL_HTTP, LOCAL_HTTPS]),
        (PORTS, ["-https-port=-1"], ["https://127.0.0.1:8500"]),
        (PORTS, ["-http-port=-1"], [LOCAL_HTTPS]),
        (PORTS + 'addresses { https = "::" }', [], [LOCAL_HTTP, "https://:::8501"]),
        (PORTS + 'addresses { http = "::" }', [], ["http://:::8500", LOCAL_HTTPS]),
        (PORTS, ["--tls-http"], ["https://127.0.0.1:8500", LOCAL_HTTPS]),
        (PORTS, ["--no-tls-http"], [LOCAL_HTTP, LOCAL_HTTPS]),
        (PORTS, ["--tls-port=8511"], [LOCAL_HTTP, "https://127.0.0.1:8511"]),
        (PORTS, ["--http-port=8501"], [LOCAL_HTTPS]),
        (ONLY_HTTPS, ["--http-port=8510"], ["https://127.0.0.1:8510"]),
        (ONLY_HTTPS + "http_port = 8501", ["--http-port=8510"], ["https://127.0.0.1:8510"]),
        (
            ONLY_HTTPS,
            ["--http-port=8500", "--tls-port=8501"],
            ["https://127.0.0.1:8500", LOCAL_HTTPS],
        ),
    ],
)
def test_consuls_https_port_applies_unless_a_setting_overrides_it(
    hcl: str, flags: list[str], expected: list[str]
) -> None:
    loaded = configured(hcl, *flags)
    assert urls(loaded) == expected
    assert loaded.notices == ()


def test_consuls_https_port_does_not_open_a_way_around_tls_verify_clients() -> None:
    hcl, on, off = PORTS + "dns_port = -1\n", "--tls-verify-clients", "--no-tls-verify-clients"
    for loaded in (
        configured(hcl, on),
        configured(hcl + "tls_verify_clients = true"),
        configured(hcl, KVNODE_TLS_VERIFY_CLIENTS="true"),
    ):
        assert urls(loaded) == ["https://127.0.0.1:8500", LOCAL_HTTPS]
    for loaded in (
        configured(hcl, off),
        configured(hcl, on, "--no-tls-http"),
        configured(hcl + "verify_incoming = true"),
    ):
        assert urls(loaded) == [LOCAL_HTTP, LOCAL_HTTPS]


def test_consuls_https_port_stays_closed_without_a_certificate() -> None:
    loaded = load(["--data-dir=/d", f"-hcl={PORTS}"], {})
    assert urls(loaded) == [LOCAL_HTTP]
    (notice,) = loaded.notices
    assert "not opened; set --tls-cert-file" in notice.detail


def test_invalid_https_port_is_reported_once() -> None:
    _, (error,) = load_with_errors([*TLS, "-https-port=many"], {})
    assert error.startswith("-https-port")


def test_plain_port_beside_consuls_https_port_is_reported_if_it_bypasses_certificates() -> None:
    loaded = configured(PORTS + "verify_incoming = true", "-client=0.0.0.0", "-dns-port=8600")
    assert loaded.config.tls_verify_clients
    assert [notice.event for notice in loaded.notices] == ["protection_missing"]


@pytest.mark.parametrize(("port", "is_offered"), [("8501", False), ("-1", True), ("0", True)])
def test_https_port_flag_gets_no_advice_to_drop_client_certificates(
    port: str, is_offered: bool
) -> None:
    loaded = configured('cert_file = "c"\nverify_incoming = true', f"-https-port={port}")
    details = " ".join(notice.detail for notice in loaded.notices)
    assert ("--tls-verify-clients=false" in details) == is_offered


def test_tls_client_without_tls_port_is_reported() -> None:
    (notice,) = configured('tls_client = "127.0.0.1"').notices
    assert "no effect without --tls-port" in notice.detail


@pytest.mark.parametrize(
    ("hcl", "stops"),
    [
        ('tls { client = "127.0.0.1" }', True),
        (BOTH + 'tls { client = "127.0.0.1" }', True),
        (BOTH + 'tls_cient = "127.0.0.1"', True),
        (BOTH + 'tls_cient = "127.0.0.1"\ntls_client = "127.0.0.1"', False),
        (BOTH + "tls_clients = true", False),
        ('tls_cient = "127.0.0.1"', False),
    ],
)
def test_misspelled_tls_client_stops_the_node_if_a_port_is_exposed(hcl: str, stops: bool) -> None:
    _, errors = load_with_errors([*TLS, "--client=0.0.0.0", f"-hcl={hcl}"], {})
    assert ["unknown security setting" in error for error in errors] == [True] * stops


@pytest.mark.parametrize("flag", ["-hcl=verify_incoming = true", "--tls-verify-clients"])
def test_client_certificates_turn_dns_off_with_a_notice(flag: str) -> None:
    loaded = configured(BOTH, flag)
    assert loaded.config.dns_port == -1
    assert [notice.event for notice in loaded.notices] == ["dns_not_served"]


def test_variable_overrides_the_tls_port_of_a_file() -> None:
    hcl = BOTH + 'ports { https = 8501 }\naddresses { https = "0.0.0.0" }'
    assert urls(configured(hcl, KVNODE_TLS_PORT="8511")) == [LOCAL_HTTP, "https://0.0.0.0:8511"]
    assert urls(configured(hcl, KVNODE_TLS_PORT="-1")) == [LOCAL_HTTP]


@pytest.mark.parametrize("key", ["verify_incoming", "verify_incoming_https", "tls_verify_clients"])
@pytest.mark.parametrize(
    ("flags", "is_bypassed"),
    [
        (["--client=0.0.0.0"], True),
        (["--tls-client=0.0.0.0"], False),
        (["--client=0.0.0.0", "--http-port=-1"], False),
        (["--client=0.0.0.0", "--tls-http"], False),
    ],
)
def test_client_certificates_apply_and_an_exposed_plain_port_is_reported(
    key: str, flags: list[str], is_bypassed: bool
) -> None:
    loaded = configured(f"{BOTH}{key} = true", "--dns-port=8600", *flags)
    assert loaded.config.tls_verify_clients
    assert [notice.event for notice in loaded.notices] == ["protection_missing"] * is_bypassed


@pytest.mark.parametrize(
    ("hcl", "flag", "message"),
    [
        (BOTH, "--http-port=8501", "--tls-port: 8501 is also the HTTP port"),
        (BOTH, "--peer-port=8501", "--tls-port: 8501 is also the peer port"),
        (BOTH, "--tls-cert-file=", "--tls-port: requires --tls-cert-file"),
        (BOTH + 'addresses { https = "10.0.0.1" }', "--tls-client=::", "addresses.https in"),
    ],
)
def test_unusable_tls_port_stops_the_node(hcl: str, flag: str, message: str) -> None:
    with pytest.raises(SettingError, match=message):
        configured(hcl, flag)
