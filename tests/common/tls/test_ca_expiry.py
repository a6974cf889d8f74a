"""The expiry of the CA is that of the chain that vouches for the node's certificate."""

import datetime
import time
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from kvnode.common.tls.authority import CertificatePair, make_ca, make_certificate
from kvnode.common.tls.contexts import TlsFiles, build
from tests.support.certificates import HOSTS, Files
from tests.support.processes import running_cluster

DAY_S = 86_400
PEM = serialization.Encoding.PEM


def authority(
    name: str, days: int, *, issuer: CertificatePair | None = None, key_pem: bytes = b""
) -> CertificatePair:
    """Create a CA that may sign other CAs. With ``key_pem``, it renews the CA that has this key."""
    key_pem = key_pem or make_ca().key
    key = serialization.load_pem_private_key(key_pem, None)
    signer = serialization.load_pem_private_key(issuer.key, None) if issuer else key
    assert isinstance(signer, ec.EllipticCurvePrivateKey)
    subject = x509.Name.from_rfc4514_string(f"CN={name}")
    now = datetime.datetime.now(datetime.UTC)
    builder = x509.CertificateBuilder(
        issuer_name=x509.load_pem_x509_certificate(issuer.cert).subject if issuer else subject,
        subject_name=subject,
        public_key=key.public_key(),
        serial_number=x509.random_serial_number(),
        not_valid_before=now.replace(tzinfo=None) - datetime.timedelta(days=1),
        not_valid_after=now.replace(tzinfo=None) + datetime.timedelta(days=days),
    )
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
    # Python's clients reject a CA without a key usage.
    template = x509.load_pem_x509_certificate(make_ca().cert)
    usage = template.extensions.get_extension_for_class(x509.KeyUsage).value
    builder = builder.add_extension(usage, critical=True)
    identifier = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    builder = builder.add_extension(identifier, critical=False)
    return CertificatePair(builder.sign(signer, hashes.SHA256()).public_bytes(PEM), key_pem)


def install(
    directory: Path, issuer: CertificatePair, trusted: list[CertificatePair], chain: bytes = b""
) -> Files:
    files = Files(directory)
    leaf = make_certificate(issuer, "node", HOSTS)
    files.write(leaf._replace(cert=leaf.cert + chain))
    Path(files.ca).write_bytes(b"".join(each.cert for each in trusted))
    return files


def days_left(files: Files) -> int:
    leaf = build(TlsFiles(cert=files.cert, key=files.key, ca=files.ca)).leaf
    return round((leaf.ca_not_after - time.time()) / DAY_S)


@pytest.mark.parametrize("name", ["issuer", "other"])
@pytest.mark.parametrize("days", [1, 3000])
@pytest.mark.parametrize("order", [1, -1])
def test_unrelated_ca_neither_hides_nor_causes_an_expiry(
    tmp_path: Path, name: str, days: int, order: int
) -> None:
    issuer = authority("issuer", 20)
    assert days_left(install(tmp_path, issuer, [issuer, authority(name, days)][::order])) == 20


@pytest.mark.parametrize("order", [1, -1])
def test_renewal_with_the_same_key_extends_the_ca(tmp_path: Path, order: int) -> None:
    old = authority("issuer", 20)
    renewed = authority("issuer", 3000, key_pem=old.key)
    assert days_left(install(tmp_path, old, [old, renewed][::order])) == 3000


@pytest.mark.parametrize("is_trusted", [True, False])
def test_root_does_not_hide_the_expiry_of_an_intermediate(tmp_path: Path, is_trusted: bool) -> None:
    root = authority("root", 3000)
    issuer = authority("issuer", 20, issuer=root)
    trusted = [root, issuer] if is_trusted else [root]
    assert days_left(install(tmp_path, issuer, trusted, issuer.cert)) == 20


@pytest.mark.integration
async def test_node_reports_the_expiry_of_its_issuer(tmp_path: Path) -> None:
    """The certificate outlives its CA, as those of ``openssl x509`` can."""
    lasting = authority("issuer", 3000)
    issuer = authority("issuer", 2, key_pem=lasting.key)
    files = install(tmp_path / "tls", lasting, [issuer, make_ca()])
    async with running_cluster(tmp_path, 1, tls=files) as cluster:
        await cluster.ready()
        metrics = (await cluster.read(cluster.nodes[0], "/metrics")).decode()
    seconds = float(metrics.partition("\nkvnode_tls_ca_expiry_seconds ")[2].split()[0])
    assert round(seconds / DAY_S) == 2
    assert 'kvnode_condition{code="certificate_dates",severity="warning"} 1.0' in metrics
