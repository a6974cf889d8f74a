"""Building TLS contexts from certificate files, and the errors for unusable files."""

import ssl
import time
from base64 import b64decode
from pathlib import Path

import pytest

from kvnode.common.tls.authority import make_certificate
from kvnode.common.tls.contexts import TlsFiles, build
from kvnode.errors import SettingError
from kvnode.server.agent.tasks.security import tls_files
from kvnode.server.config import Config
from tests.support.certificates import HOSTS, Files, ca


def plan(files: Files, **changes):
    values = {"cert": files.cert, "key": files.key, "ca": files.ca, **changes}
    return TlsFiles(**values)


def build_error(files: Files, **changes) -> str:
    with pytest.raises(SettingError) as error:
        build(plan(files, **changes))
    return str(error.value)


def test_leaf_reports_names_expiry_and_serial(files):
    contexts = build(plan(files))
    assert contexts.leaf.names == HOSTS
    assert 29 * 86400 < contexts.leaf.not_after - time.time() < 31 * 86400
    assert contexts.leaf.ca_not_after > contexts.leaf.not_after
    assert contexts.leaf.serial


def test_old_versions_and_resumption_are_off(files):
    contexts = build(plan(files, verify_clients=True))
    for context in (contexts.peer_server, contexts.peer_client, contexts.http):
        assert context is not None
        assert context.minimum_version is ssl.TLSVersion.TLSv1_2
    assert contexts.peer_server is not None
    assert contexts.peer_server.verify_mode is ssl.CERT_REQUIRED
    assert contexts.peer_server.num_tickets == 0
    assert contexts.peer_client is not None
    assert contexts.peer_client.check_hostname
    assert contexts.http.verify_mode is ssl.CERT_OPTIONAL
    assert contexts.http.num_tickets == 0


def test_minimum_version_applies_to_both_ports(files):
    settings = {"tls_cert_file": files.cert, "tls_key_file": files.key, "tls_ca_file": files.ca}
    contexts = build(tls_files(Config(**settings, tls_min_version="tls13")))
    for context in (contexts.peer_server, contexts.peer_client, contexts.http):
        assert context is not None
        assert context.minimum_version is ssl.TLSVersion.TLSv1_3


def test_error_names_the_missing_file(files):
    Path(files.key).unlink()
    assert build_error(files).startswith(f"--tls-key-file: cannot read {files.key}: No such file")


@pytest.mark.parametrize("part", ["cert", "key", "ca"])
def test_error_names_a_file_that_is_not_pem(files, part, tmp_path):
    pem, path = Path(getattr(files, part)).read_text(), tmp_path / "other"
    for content in (pem.encode("utf-16"), b64decode(pem.split("-----")[2])):
        path.write_bytes(content)
        error = build_error(files, **{part: str(path)})
        assert str(path) in error
        assert error.endswith("use the PEM format, and save the file as UTF-8")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_pem_files_saved_on_windows_are_loaded(files, encoding):
    for path in map(Path, (files.cert, files.key, files.ca)):
        path.write_text(path.read_text(), encoding, newline="\r\n")
    build(plan(files))


def test_key_of_another_certificate_is_rejected(files):
    other = make_certificate(ca(), "other", HOSTS)
    Path(files.key).write_bytes(other.key)
    assert "does not match" in build_error(files)


def test_certificate_of_another_ca_is_rejected(files):
    files.trust("second")
    text = build_error(files)
    assert "cannot be verified with --tls-ca-file" in text
    assert "unable to get local issuer" in text


def test_client_only_certificate_is_rejected(files):
    """The node could dial its peers, but they could not dial it."""
    files.issue(server=False)
    assert "for both server and client authentication" in build_error(files)


def test_garbage_files_are_rejected(files):
    Path(files.cert).write_text("hello")
    assert build_error(files).startswith("--tls-cert-file")
    files.issue()
    Path(files.ca).write_text("hello")
    assert build_error(files).startswith("--tls-ca-file: no PEM certificate in")


def test_encrypted_key_is_rejected_without_a_prompt(files):
    from cryptography.hazmat.primitives import serialization

    key = serialization.load_pem_private_key(Path(files.key).read_bytes(), password=None)
    Path(files.key).write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.BestAvailableEncryption(b"secret"),
        )
    )
    assert "encrypted" in build_error(files)


def test_expired_certificate_loads_and_reports_its_expiry(files):
    """Refusing to start would not renew the certificate."""
    files.issue(days=-1)
    assert build(plan(files)).leaf.not_after < time.time()


def test_http_only_certificate_can_come_from_any_ca(files):
    """For example a public CA, whose other customers must not be trusted as peers."""
    files.trust("second")
    contexts = build(plan(files, ca="", peers=False))
    assert contexts.peer_server is None
    assert contexts.peer_client is None
    assert contexts.leaf.names == HOSTS
    build(plan(files, peers=False, verify_clients=True))
