"""Creating a CA, certificates and secrets."""

import stat
from pathlib import Path

import pytest

from kvnode.common.tls.authority import (
    CertificatePair,
    expiry,
    make_ca,
    make_certificate,
    make_secret,
    write_file,
)
from kvnode.errors import BadRequest
from kvnode.server.replication.transport.secret import parse_secrets
from tests.support.certificates import ca


def test_a_certificate_never_outlives_its_ca():
    authority = make_ca(days=5)
    assert expiry(make_certificate(authority, "n", ("h",), days=99).cert) == expiry(authority.cert)


@pytest.mark.parametrize("host", ["", "a b", "a..b", "x" * 64, "a/b", "*", "*.*.a"])
def test_invalid_host_is_rejected(host):
    with pytest.raises(BadRequest):
        make_certificate(ca(), "n", (host,))


def test_only_node_certificates_require_a_host():
    with pytest.raises(BadRequest):
        make_certificate(ca(), "n")
    make_certificate(ca(), "n" * 100, server=False)


def test_invalid_ca_or_mismatched_key_is_rejected():
    with pytest.raises(BadRequest):
        make_certificate(CertificatePair(b"x", b"y"), "n", ("h",))
    with pytest.raises(BadRequest, match="does not match"):
        make_certificate(CertificatePair(ca().cert, ca("second").key), "n", ("h",))


def test_ca_files_saved_by_powershell_are_accepted():
    saved = CertificatePair(*[pem.decode().encode("utf-16") for pem in ca()])
    assert make_certificate(saved, "n", ("h",)).cert


def test_key_files_are_readable_only_by_their_owner(tmp_path: Path):
    path = tmp_path / "key"
    path.write_bytes(b"old")
    path.chmod(0o644)
    write_file(path, b"new", private=True)
    assert path.read_bytes() == b"new"
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert [p.name for p in tmp_path.iterdir()] == ["key"]


def test_generated_secrets_are_valid_and_distinct():
    assert parse_secrets(make_secret(), "x").accepted
    assert make_secret() != make_secret()
