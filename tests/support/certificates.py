"""Generates certificates, and lets tests replace their files."""

import ssl
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import pytest

from kvnode.common.tls.authority import CertificatePair, make_ca, make_certificate

HOSTS = ("127.0.0.1", "localhost", "*.kvnode.test.svc.cluster.local")


@cache
def ca(name: str = "first") -> CertificatePair:
    return make_ca(f"kvnode test CA {name}")


@dataclass
class Files:
    """One node's certificate, key and CA file, in their own directory."""

    directory: Path

    def __post_init__(self) -> None:
        self.directory.mkdir(parents=True, exist_ok=True)

    @property
    def cert(self) -> str:
        return str(self.directory / "tls.crt")

    @property
    def key(self) -> str:
        return str(self.directory / "tls.key")

    @property
    def ca(self) -> str:
        return str(self.directory / "ca.crt")

    @property
    def flags(self) -> list[str]:
        """The flags that make a node use these files."""
        return [f"--tls-{name}-file={getattr(self, name)}" for name in ("cert", "key", "ca")]

    def client_context(self, certificate: Files | None = None) -> ssl.SSLContext:
        """Return a context that trusts the CA file, and presents ``certificate`` if it is given."""
        context = ssl.create_default_context(cafile=self.ca)
        if certificate is not None:
            context.load_cert_chain(certificate.cert, certificate.key)
        return context

    def issue(
        self,
        authority: str = "first",
        hosts: tuple[str, ...] = HOSTS,
        *,
        trust: tuple[str, ...] = (),
        days: float = 30,
        server: bool = True,
    ) -> CertificatePair:
        """Write a new certificate. ``trust`` lists the CAs for the CA file, and defaults to the issuer."""
        pair = make_certificate(ca(authority), "node", hosts, days=days, server=server)
        self.write(pair)
        self.trust(*(trust or (authority,)))
        return pair

    def write(self, pair: CertificatePair) -> None:
        Path(self.cert).write_bytes(pair.cert)
        Path(self.key).write_bytes(pair.key)

    def break_key(self) -> None:
        """Write an invalid key."""
        Path(self.key).write_text("broken")

    def trust(self, *authorities: str) -> None:
        Path(self.ca).write_bytes(b"".join(ca(name).cert for name in authorities))


@pytest.fixture
def files(tmp_path: Path) -> Files:
    found = Files(tmp_path / "tls")
    found.issue()
    return found
