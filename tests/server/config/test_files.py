"""Configuration files in every format and encoding, including unmodified Consul files."""

import json
from pathlib import Path
from typing import Any

import pytest

from kvnode.server.config import Config, LoadedConfig, SettingError, load

DIR = "--data-dir=/d"
TOML = 'node_name = "n1"\r\nhttp_port = 8600\r\nretry_join = ["a", "b:1"]\r\n'
JSON = json.dumps({"node_name": "n1", "http_port": 8600, "retry_join": ["a", "b:1"]}, indent=1)
HCL = 'node_name = "n1"\r\nports { http = 8600 }\r\nretry_join = ["a", "b:1"]\r\n'


def read(path: Path, content: str | bytes, *flags: str, **environ: str) -> LoadedConfig:
    path.write_bytes(content if isinstance(content, bytes) else content.encode())
    return load((DIR, f"--config-file={path}", *flags), environ)


def events(loaded: LoadedConfig) -> dict[str, str]:
    return {notice.detail.split()[0]: notice.event for notice in loaded.notices}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be"])
@pytest.mark.parametrize(("name", "text"), [("c.toml", TOML), ("c.JSON", JSON), ("c.Hcl", HCL)])
def test_every_format_in_every_encoding(
    name: str, text: str, encoding: str, tmp_path: Path
) -> None:
    loaded = read(tmp_path / name, text.encode(encoding))
    found = loaded.config
    assert (found.node_name, found.http_port, found.retry_join) == ("n1", 8600, ("a", "b:1"))
    assert loaded.notices == ()


def test_carriage_returns_end_lines(tmp_path: Path) -> None:
    """Otherwise the first comment would extend over the whole file."""
    text = "# mine\n" + HCL.replace("\r\n", "\n")
    assert read(tmp_path / "c.hcl", text.replace("\n", "\r")).config.http_port == 8600


def test_null_values_and_empty_files_set_nothing(tmp_path: Path) -> None:
    loaded = read(tmp_path / "c.json", '{"datacenter": null, "ports": {"http": null}, "acl": null}')
    assert (loaded.config.datacenter, loaded.notices) == ("dc1", ())
    assert events(read(tmp_path / "c.json", " \n")) == {
        str(tmp_path / "c.json"): "config_file_empty"
    }


def test_config_format_overrides_the_extension(tmp_path: Path) -> None:
    assert read(tmp_path / "c.conf", HCL, "-config-format=hcl").config.http_port == 8600
    assert read(tmp_path / "c.conf", JSON).config.http_port == 8600, "it begins with a brace"
    with pytest.raises(SettingError, match=r"c\.conf: cannot be read: the extension is not"):
        read(tmp_path / "c.conf", HCL)


def test_unreadable_file_is_a_startup_error(tmp_path: Path) -> None:
    """An unreadable file might restrict access. A missing one is only reported."""
    for name, text, why in (
        ("c.hcl", "encrypt = oops", "line 1 column 11"),
        ("c.json", '{\n // mine\n "a": 1}', "comments are not allowed in JSON.*line 2"),
        ("c.toml", "a = é".encode("latin-1"), "line 1 is neither UTF-8"),
    ):
        with pytest.raises(SettingError, match=f"{name}: cannot be read: .*{why}"):
            read(tmp_path / name, text)
    (tmp_path / "folder").mkdir()
    (tmp_path / "folder" / "1.json").symlink_to("gone")
    with pytest.raises(SettingError, match=r"1\.json: no such file"):
        load((DIR, f"--config-file={tmp_path / 'folder'}"), {})
    loop = tmp_path / "loop.json"
    loop.symlink_to(loop)
    with pytest.raises(SettingError, match=r"loop\.json: cannot be read: Too many levels"):
        load((DIR, f"--config-file={loop}"), {})


@pytest.mark.parametrize(
    "path", ["none.json", "none", "kv-3.toml", "bootstrap", "bootstrap/kv-2.toml"]
)
def test_missing_path_is_an_error(tmp_path: Path, path: str) -> None:
    with pytest.raises(SettingError, match=f"{path}: no such file or directory"):
        load((DIR, "--node-name=kv-3", f"--config-file={tmp_path / path}"), {})


def test_bootstrap_file_of_a_pod_is_optional(tmp_path: Path) -> None:
    file = tmp_path / "bootstrap/kv-3.toml"
    flags = (DIR, "--node-name=kv-3", f"--config-file={file}")
    assert load(flags, {}).config.bootstrap_expect == 0, "the chart's upgrade check mounts nothing"
    file.parent.mkdir()
    assert load(flags, {}).config.bootstrap_expect == 0
    file.write_text("bootstrap_expect = 5")
    assert load(flags, {}).config.bootstrap_expect == 5


def test_later_files_win_and_lists_are_concatenated(tmp_path: Path) -> None:
    (tmp_path / "1.json").write_text(
        '{"retry_join": ["a"], "log_level": "debug", "datacenter": "x", "node_meta": {"a": "1"}}'
    )
    (tmp_path / "2.hcl").write_text('retry_join = ["b"]\ndatacenter = "y"\nnode_meta { b = "2" }')
    (tmp_path / "3.yaml").write_text("log_level: error")
    loaded = load((DIR, f"-config-dir={tmp_path}", '-hcl=datacenter = "z"'), {})
    found = loaded.config
    assert (found.retry_join, found.log_level, found.datacenter) == (("a", "b"), "debug", "z")
    assert found.node_meta == ("a:1", "b:2")
    assert "skipped (not .toml, .json or .hcl): 3.yaml" in loaded.notices[0].detail


def test_consul_local_config_is_read() -> None:
    local = '{"encrypt": "0123456789abcdef", "datacenter": "x"}'
    assert load([DIR], {"CONSUL_LOCAL_CONFIG": local}).config.peer_secret == "0123456789abcdef"
    with pytest.raises(SettingError, match="CONSUL_LOCAL_CONFIG: cannot be read"):
        load([DIR], {"CONSUL_LOCAL_CONFIG": "{"})


def settings_of(
    members: dict[str, Any], tmp_path: Path, *flags: str
) -> tuple[Config, dict[str, str]]:
    loaded = read(tmp_path / "c.json", json.dumps(members), *flags)
    return loaded.config, events(loaded)


@pytest.mark.parametrize(
    ("members", "flags", "replica"),
    [
        ({"server": False}, (), True),
        ({"server": True}, (), False),
        ({}, ("-server=false",), True),
        ({"server": False}, ("-server",), False),
        ({"server": False, "bootstrap_expect": 3}, (), False),
        ({"server": False}, ("--dev",), False),
    ],
)
def test_server_false_means_read_replica(
    members: dict[str, Any], flags: tuple[str, ...], replica: bool, tmp_path: Path
) -> None:
    config, noted = settings_of(members, tmp_path, *flags)
    assert (config.read_replica, noted) == (replica, {})


def test_keys_are_case_insensitive(tmp_path: Path) -> None:
    found, noted = settings_of({"Datacenter": "x", "Ports": {"HTTP": 80}}, tmp_path)
    assert (found.datacenter, found.http_port, noted) == ("x", 80, {})


def test_keys_that_match_kvnodes_behaviour_are_ignored_silently(tmp_path: Path) -> None:
    members: dict[str, Any] = {
        "leave_on_terminate": False, "ports": {"grpc": -1}, "encrypt_verify_incoming": True,
        "acl": {"enabled": False}, "recursors": [], "alt_domain": "",
        "tls_min_version": "tls12",
    }  # fmt: skip
    assert settings_of(members, tmp_path)[1] == {}
    members |= {"enable_debug": True, "ports": {"grpc": 53}}
    noted = settings_of(members, tmp_path)[1]
    assert {"enable_debug", "ports.grpc"} <= set(noted)


@pytest.mark.parametrize(
    ("members", "verified"),
    [
        ({"verify_incoming": True, "verify_incoming_https": False}, True),
        (
            {"tls": {"https": {"verify_incoming": False}, "defaults": {"verify_incoming": True}}},
            False,
        ),
        (
            {"tls": {"defaults": {"verify_incoming": False}, "https": {"verify_incoming": True}}},
            True,
        ),
    ],
)
def test_more_specific_key_wins_regardless_of_order(
    members: dict[str, Any], verified: bool, tmp_path: Path
) -> None:
    files = ("--tls-cert-file=c", "--tls-key-file=k", "--tls-ca-file=a")
    assert settings_of(members, tmp_path, *files)[0].tls_verify_clients is verified


def test_pairs_in_a_file_are_not_split(tmp_path: Path) -> None:
    assert settings_of({"node_meta": {"a": "b:1,c:2"}}, tmp_path)[0].node_meta == ("a:b:1,c:2",)
    with pytest.raises(SettingError, match=r"node_meta in .*expected a list of strings"):
        settings_of({"node_meta": {"a": True}}, tmp_path)


def test_repeated_block_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(SettingError, match=r"^ports in .*c\.hcl: given more than once"):
        read(tmp_path / "c.hcl", "ports { http = 1 }\nports { server = 2 }")


def test_domain_consul_is_not_the_kubernetes_domain(tmp_path: Path) -> None:
    assert settings_of({"domain": "consul."}, tmp_path)[0].domain == "cluster.local"
    assert settings_of({"domain": "k8s.example"}, tmp_path)[0].domain == "k8s.example"


def test_consul_dns_settings_are_mapped(tmp_path: Path) -> None:
    members = {
        "domain": "lab.", "recursors": ["10.0.0.2"], "ports": {"dns": 53}, "addresses": {"dns": "10.0.0.1"},
        "dns_config": {"service_ttl": {"*": "5s", "web*": "1m"}, "node_ttl": "3s", "use_cache": True},
    }  # fmt: skip
    found, noted = settings_of(members, tmp_path)
    assert (found.dns_domain, found.dns_port, found.dns_client) == ("lab.", 53, "10.0.0.1")
    assert found.dns_service_ttl == ("*:5s", "web*:1m")
    assert (found.dns_node_ttl_s, found.dns_recursors, noted) == (3, ("10.0.0.2",), {})
    joining = {"domain": "k8s.example", "join_srv": "kvnode.default.svc"}
    assert settings_of(joining, tmp_path)[0].dns_domain == "consul"
    with pytest.raises(SettingError, match="is not name:duration"):
        settings_of({"dns_service_ttl": ["web"]}, tmp_path)


def test_client_certificates_disable_dns_by_default(tmp_path: Path) -> None:
    files = ("--tls-cert-file=c", "--tls-key-file=k", "--tls-ca-file=a", "--tls-verify-clients")
    assert settings_of({}, tmp_path, *files)[0].dns_port == -1
    assert settings_of({}, tmp_path, *files, "--dns-port=53")[0].dns_port == 53


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("c.toml", "a = 1\nnode_name =\u00a0'n1'"),
        ("c.json", "{\n\u201cnode_name\u201d: 1}"),
        ("c.hcl", "a = 1\nnode_name = \u201cn1\u201d"),
    ],
)
def test_typographic_quotes_and_spaces_are_rejected_with_their_line(
    name: str, text: str, tmp_path: Path
) -> None:
    with pytest.raises(SettingError, match=f"{name}: .*line 2"):
        read(tmp_path / name, text)


@pytest.mark.parametrize(
    ("more", "events"),
    [
        ((), ["https_implied"]),
        (("-hcl=verify_incoming = true",), ["https_implied", "dns_not_served"]),
        (("--tls-http=false",), []),
        (("-hcl=ports { https = 8501 }",), []),
        (("-hcl=ports { http = -1 }", "-hcl=ports { https = 8501 }"), []),
    ],
)
def test_https_that_consul_would_not_serve_is_reported(
    more: tuple[str, ...], events: list[str]
) -> None:
    tls = '-hcl=tls { defaults { ca_file = "a" cert_file = "c" key_file = "k" } }'
    loaded = load(["--data-dir=d", tls, *more], {})
    assert [notice.event for notice in loaded.notices] == events
    assert loaded.config.http_port > 0
