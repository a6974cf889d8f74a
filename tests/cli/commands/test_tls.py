"""``kvnode tls``, and the TLS options of the client commands."""

import json
import ssl
import stat
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from typer.testing import CliRunner

from kvnode.cli.app import app
from kvnode.client.environment import Environment
from kvnode.client.tls import ClientTls
from kvnode.common.tls.authority import make_certificate
from kvnode.common.tls.contexts import TlsFiles, build
from kvnode.errors import BadRequest
from kvnode.server.replication.transport.secret import parse_secrets
from tests.support.certificates import ca

MODES = {"ca.crt": 0o644, "ca.key": 0o600, "tls.crt": 0o644, "tls.key": 0o600}


def run(*words: str, code: int = 0, **env: str) -> str:
    result = CliRunner().invoke(app, list(words), env=env)
    assert result.exit_code == code, result.output
    return result.output


def test_created_ca_and_certificate_are_valid_for_a_node(tmp_path: Path) -> None:
    where = str(tmp_path / "tls")
    created = run(
        "tls", "ca", "create", "--dir", where, "--name", "mine", "--days", "20", "-o", "json"
    )
    assert json.loads(created) == {"success": True, "files": [f"{where}/ca.crt", f"{where}/ca.key"]}
    run("tls", "cert", "create", "--dir", where, "--host", "*.kv.svc", "--host", "10.0.0.1")
    found = {p.name: stat.S_IMODE(p.stat().st_mode) for p in (tmp_path / "tls").iterdir()}
    assert found == MODES
    leaf = build(
        TlsFiles(cert=where + "/tls.crt", key=where + "/tls.key", ca=where + "/ca.crt")
    ).leaf
    assert leaf.names == ("*.kv.svc", "10.0.0.1", "localhost", "127.0.0.1")
    assert leaf.not_after == leaf.ca_not_after, "it does not outlive the CA"


@pytest.mark.parametrize("identifier", [bytes(range(32)), None], ids=["as Consul's", "none"])
def test_ca_with_another_key_identifier_signs_valid_certificates(
    tmp_path: Path, identifier: bytes | None
) -> None:
    where = str(tmp_path)
    run("tls", "ca", "create", "--dir", where)
    own = x509.load_pem_x509_certificate((tmp_path / "ca.crt").read_bytes())
    key = serialization.load_pem_private_key((tmp_path / "ca.key").read_bytes(), None)
    builder = (
        x509.CertificateBuilder(own.issuer, own.subject, own.public_key(), own.serial_number)
        .not_valid_before(own.not_valid_before_utc)
        .not_valid_after(own.not_valid_after_utc)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
    )
    if identifier:
        builder = builder.add_extension(x509.SubjectKeyIdentifier(identifier), critical=False)
    foreign = builder.sign(key, hashes.SHA256())
    (tmp_path / "ca.crt").write_bytes(foreign.public_bytes(serialization.Encoding.PEM))
    run("tls", "cert", "create", "--dir", where)
    assert build(TlsFiles(cert=where + "/tls.crt", key=where + "/tls.key", ca=where + "/ca.crt"))


def test_client_certificate_has_no_host_names_and_no_server_usage(tmp_path: Path) -> None:
    """Otherwise its holder could impersonate a node."""
    where = str(tmp_path)
    run("tls", "ca", "create", "--dir", where)
    run("tls", "cert", "create", "--dir", where, "--client", "--name", "alice")
    context = ssl.create_default_context(cafile=where + "/ca.crt")
    context.load_cert_chain(where + "/alice.crt", where + "/alice.key")
    certificate = x509.load_pem_x509_certificate((tmp_path / "alice.crt").read_bytes())
    assert certificate.subject.rfc4514_string() == "CN=alice"
    with pytest.raises(x509.ExtensionNotFound):
        certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    usages = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    assert list(usages) == [x509.ExtendedKeyUsageOID.CLIENT_AUTH]


def test_existing_files_are_overwritten_only_with_force(tmp_path: Path) -> None:
    where = str(tmp_path)
    run("tls", "ca", "create", "--dir", where)
    before = (tmp_path / "ca.key").read_bytes()
    assert "already exist" in run("tls", "ca", "create", "--dir", where, code=1)
    assert (tmp_path / "ca.key").read_bytes() == before
    run("tls", "ca", "create", "--dir", where, "--force")
    assert (tmp_path / "ca.key").read_bytes() != before


def test_missing_ca_and_invalid_arguments_are_reported(tmp_path: Path) -> None:
    where = str(tmp_path)
    assert "kvnode tls ca create" in run("tls", "cert", "create", "--dir", where, code=1)
    run("tls", "ca", "create", "--dir", where)
    assert "neither a DNS name" in run(
        "tls", "cert", "create", "--dir", where, "--host", "a b", code=2
    )
    (tmp_path / "file").write_text("")
    run("tls", "ca", "create", "--dir", where + "/file/x", code=1)


def test_secret_prints_one_valid_secret() -> None:
    assert len(parse_secrets(run("tls", "secret"), "x").accepted) == 1
    created = json.loads(run("tls", "secret", "--output", "json"))["secret"]
    assert len(parse_secrets(created, "x").accepted) == 1


@pytest.mark.parametrize("words", [("kv", "get"), ("members",), ("operator", "raft", "list-peers")])
def test_client_commands_have_the_tls_options(words: tuple[str, ...]) -> None:
    text = run(*words, "--help")
    for option in ("--ca-file", "--client-cert", "--client-key", "--tls-server-name"):
        assert option in text
    assert "--ca-file" not in run("tls", "secret", "--help")


def test_http_ssl_variable_forces_https(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("KVNODE_HTTP_SSL", "CONSUL_HTTP_SSL"):
        monkeypatch.delenv(name, raising=False)
    given = "a:1, http://b:2,https://c:3"
    assert Environment({"http_addr": given}).addresses() == ["a:1", "http://b:2", "https://c:3"]
    assert Environment({"http_addr": '"a:1, http://b:2"\r'}).addresses() == ["a:1", "http://b:2"], (
        "left by an env file"
    )
    monkeypatch.setenv("CONSUL_HTTP_SSL", "true")
    assert Environment({"http_addr": given}).addresses() == [
        "https://a:1",
        "https://b:2",
        "https://c:3",
    ]
    monkeypatch.setenv("KVNODE_HTTP_SSL", "false")
    assert Environment({"http_addr": given}).addresses() == ["a:1", "http://b:2", "https://c:3"]


def test_missing_ca_file_exits_with_2(tmp_path: Path) -> None:
    text = run(
        "kv", "get", "k", "--http-addr", "https://127.0.0.1:1", "--ca-file", "nowhere.crt", code=2
    )
    assert "nowhere.crt: no CA certificates" in text


@pytest.mark.parametrize("part", ["ca", "cert", "key"])
def test_utf16_pem_file_is_named_in_the_error(part: str, tmp_path: Path) -> None:
    certificate = make_certificate(ca(), "n", ("h",))
    files = {"ca": ca().cert, "cert": certificate.cert, "key": certificate.key}
    files[part] = files[part].decode().encode("utf-16")
    paths = {f"{name}_file": str(tmp_path / name) for name in files}
    for name, content in files.items():
        (tmp_path / name).write_bytes(content)
    with pytest.raises(BadRequest, match=f"{tmp_path / part}.*save the file as UTF-8"):
        ClientTls(**paths).context()  # type: ignore[arg-type]


def test_tilde_in_dir_is_expanded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A shell does not expand the ~ in --dir=~/tls."""
    monkeypatch.chdir(tmp_path)
    run("tls", "ca", "create", "--dir=~/made", HOME=str(tmp_path / "home"))
    assert (tmp_path / "home" / "made" / "ca.crt").exists()
    assert not (tmp_path / "~").exists()
