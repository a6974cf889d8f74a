"""Creates certificate authorities and certificates for ``kvnode tls``, ``kvnode dev --tls`` and tests.

A running node does not import this module; it reads certificates with the standard ``ssl`` module. Keys
are ECDSA P-256, because a handshake costs a tenth as much as with RSA. Files are replaced atomically,
and key files are readable only by their owner.
"""

import datetime
import ipaddress
import os
import secrets
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kvnode.common.text.decoding import decode_text
from kvnode.errors import BadRequest

CA_DAYS = 3650
CERT_DAYS = 365
_SKEW = datetime.timedelta(minutes=5)
"""Certificates are backdated by this much, because the verifier's clock may be behind."""
_NAMES_MAX = 256


class CertificatePair(NamedTuple):
    """A certificate and its private key, both PEM-encoded."""

    cert: bytes
    key: bytes


def make_secret() -> str:
    """Return a new random peer secret of 256 bits as printable text."""
    return secrets.token_urlsafe(32)


def make_ca(name: str = "kvnode CA", days: int = CA_DAYS) -> CertificatePair:
    """Create a CA that can sign node and client certificates, but no intermediate CAs."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = _subject(name)
    builder = (
        _builder(subject, subject, key.public_key(), days)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_usage(signs_certificates=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )
    return _pair(builder.sign(key, hashes.SHA256()), key)


def make_certificate(
    ca: CertificatePair,
    name: str,
    hosts: Sequence[str] = (),
    *,
    days: int = CERT_DAYS,
    server: bool = True,
) -> CertificatePair:
    """Create a node certificate or a client certificate.

    Args:
        ca: The CA that signs it.
        name: The common name, which is informational only.
        hosts: DNS names, optionally with ``*`` as the first label, and IP addresses.
        days: Validity period. The certificate never outlives the CA.
        server: True for a node, which acts as both server and client; False for a client.

    Raises:
        BadRequest: A node certificate has no host, a host is invalid, or the CA cannot sign.
    """
    if server and not hosts:
        raise BadRequest("a node's certificate needs at least one name or address")
    if len(hosts) > _NAMES_MAX:
        raise BadRequest(f"a certificate can have at most {_NAMES_MAX} names")
    authority, authority_key = _load(ca)
    key = ec.generate_private_key(ec.SECP256R1())
    purposes = [ExtendedKeyUsageOID.CLIENT_AUTH]
    if server:
        purposes.insert(0, ExtendedKeyUsageOID.SERVER_AUTH)
    builder = (
        _builder(
            _subject(name), authority.subject, key.public_key(), days, authority.not_valid_after_utc
        )
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_usage(signs_certificates=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(_authority_identifier(authority), critical=False)
    )
    if hosts:
        names = [_general_name(host) for host in dict.fromkeys(hosts)]
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    return _pair(builder.sign(authority_key, hashes.SHA256()), key)


def _authority_identifier(authority: x509.Certificate) -> x509.AuthorityKeyIdentifier:
    """Repeat the CA's own key identifier (RFC 5280 §4.2.1.2), which Consul does not derive with SHA-1."""
    try:
        identifier = authority.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    except x509.ExtensionNotFound, ValueError:  # OpenSSL accepts more encodings of extensions
        identifier = x509.SubjectKeyIdentifier.from_public_key(authority.public_key())
    return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(identifier)


def write_file(path: Path, data: bytes, *, private: bool) -> None:
    """Replace a file atomically. A private file is readable only by its owner.

    Raises:
        OSError: The file cannot be written.
    """
    fresh = path.with_name(path.name + ".new")
    mode = 0o600 if private else 0o644
    number = os.open(fresh, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, mode)
    try:
        with os.fdopen(number, "wb") as file:
            os.fchmod(file.fileno(), mode)
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        fresh.replace(path)
    except OSError:
        fresh.unlink(missing_ok=True)
        raise


def expiry(cert: bytes) -> datetime.datetime:
    """Return when a certificate expires."""
    return x509.load_pem_x509_certificate(cert).not_valid_after_utc


def hosts(cert: bytes) -> list[str]:
    """Return the DNS names and IP addresses that a certificate is valid for."""
    try:
        extension = x509.load_pem_x509_certificate(cert).extensions.get_extension_for_class(
            x509.SubjectAlternativeName
        )
    except x509.ExtensionNotFound:
        return []
    names = extension.value
    addresses = names.get_values_for_type(x509.IPAddress)
    return [*names.get_values_for_type(x509.DNSName), *map(str, addresses)]


def _builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: ec.EllipticCurvePublicKey,
    days: int,
    no_later: datetime.datetime | None = None,
) -> x509.CertificateBuilder:
    now = datetime.datetime.now(datetime.UTC)
    end = now + datetime.timedelta(days=days)
    if no_later is not None:
        end = min(end, no_later)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(min(now, end) - _SKEW)
        .not_valid_after(end)
    )


def _usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _subject(name: str) -> x509.Name:
    # A common name is limited to 64 characters, and a pod's fully qualified name can be longer.
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name[:64])])


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host.strip("[]")))
    except ValueError:
        pass
    labels = host.rstrip(".").removeprefix("*.").split(".")
    if not all(label and len(label) <= 63 and set(label) <= _LABEL for label in labels):
        raise BadRequest(f"{host!r}: neither a DNS name nor an IP address")
    return x509.DNSName(host.rstrip("."))


_LABEL = set("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_")


def _load(
    ca: CertificatePair,
) -> tuple[x509.Certificate, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey]:
    try:
        certificate = x509.load_pem_x509_certificate(decode_text(ca.cert).encode())
        key = serialization.load_pem_private_key(decode_text(ca.key).encode(), password=None)
    except (ValueError, TypeError) as error:
        raise BadRequest(f"cannot load the certificate authority: {error}") from error
    if not isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey):
        raise BadRequest("the CA key is neither ECDSA nor RSA")
    if key.public_key() != certificate.public_key():
        raise BadRequest("the CA key does not match the CA certificate")
    return certificate, key


def _pair(certificate: x509.Certificate, key: ec.EllipticCurvePrivateKey) -> CertificatePair:
    return CertificatePair(
        cert=certificate.public_bytes(serialization.Encoding.PEM),
        key=key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        ),
    )
