"""Every part of kvnode accepts the certificates that Go programs accept, on every Python version."""

import shutil
import ssl
import subprocess
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import NamedTuple

import pytest
from aiohttp import web

from kvnode.client import ClientTls, KvnodeClient
from kvnode.common.tls.contexts import TlsFiles, build
from kvnode.common.tls.ssl_context import trusting_context
from kvnode.errors import ApiServerFailed, PeerUnreachable
from kvnode.server.agent.checks.prober import Prober
from kvnode.server.config import Config
from kvnode.server.core.store.encoding.catalog import PASSING, Check, CheckDefinition
from kvnode.server.replication.kubernetes import ApiServer
from tests.support.deployment.api_server import ApiServer as StandIn

pytestmark = pytest.mark.integration  # they run openssl


class CertificateFiles(NamedTuple):
    """Paths of a generated certificate, its key and its CA."""

    trusted: str
    """The CA file that clients trust: ``ca.crt``."""
    cert: str
    key: str


def openssl(folder: Path, *words: str) -> None:
    subprocess.run(["openssl", *words], check=True, capture_output=True, cwd=folder)


EC = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes")


def sign(folder: Path, name: str, issuer: str, extensions: Sequence[str]) -> None:
    """Create ``name.crt`` and its key, signed by ``issuer.crt``."""
    (folder / "extensions").write_text("\n".join(extensions))
    openssl(folder, "req", *EC, "-subj", f"/CN={name}", "-keyout", f"{name}.key", "-out", "csr")
    openssl(
        folder, "x509", "-req", "-in", "csr", "-CA", f"{issuer}.crt", "-CAkey", f"{issuer}.key",
        "-CAcreateserial", "-days", "2", "-extfile", "extensions", "-out", f"{name}.crt",
    )  # fmt: skip


def plain(folder: Path) -> CertificateFiles:
    """Create a CA without key usage, as ``openssl req -x509`` does."""
    openssl(
        folder, "req", "-x509", *EC, "-subj", "/CN=ca", "-days", "2", "-keyout", "ca.key", "-out",
        "ca.crt",
    )  # fmt: skip
    sign(folder, "node", "ca", ["subjectAltName=IP:127.0.0.1"])
    return CertificateFiles(*(str(folder / name) for name in ("ca.crt", "node.crt", "node.key")))


def bare(folder: Path) -> CertificateFiles:
    """Create certificates without key usage and key identifiers."""
    (folder / "cnf").write_text(
        "[req]\ndistinguished_name=dn\nx509_extensions=ca\n[dn]\n[ca]\nbasicConstraints=CA:true\n"
    )
    openssl(
        folder, "req", "-x509", *EC, "-config", "cnf", "-subj", "/CN=ca", "-days", "2", "-keyout",
        "ca.key", "-out", "ca.crt",
    )  # fmt: skip
    sign(folder, "node", "ca", ["subjectAltName=IP:127.0.0.1"])
    return CertificateFiles(*(str(folder / name) for name in ("ca.crt", "node.crt", "node.key")))


def intermediate(folder: Path) -> CertificateFiles:
    """Create a chain in which clients trust the intermediate but not its root."""
    plain(folder)
    sign(folder, "middle", "ca", ["basicConstraints=critical,CA:true"])
    sign(folder, "node", "middle", ["subjectAltName=IP:127.0.0.1"])
    return CertificateFiles(
        *(str(folder / name) for name in ("middle.crt", "node.crt", "node.key"))
    )


@pytest.fixture(params=[plain, bare, intermediate], ids=lambda make: make.__name__)
def certificate_files(request: pytest.FixtureRequest, tmp_path: Path) -> CertificateFiles:
    make: Callable[[Path], CertificateFiles] = request.param
    return make(tmp_path)


@asynccontextmanager
async def serving(certificate_files: CertificateFiles) -> AsyncIterator[int]:
    """Respond to every HTTPS request with ``true``."""

    async def respond(_request: web.BaseRequest) -> web.Response:
        return web.Response(text="true", headers={"X-Kvnode-Node": "n"})

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate_files.cert, certificate_files.key)
    runner = web.ServerRunner(web.Server(respond), shutdown_timeout=0.1)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0, ssl_context=context)
    await site.start()
    try:
        yield runner.addresses[0][1]
    finally:
        await runner.cleanup()


async def test_client_accepts_the_certificate(certificate_files: CertificateFiles) -> None:
    async with (
        serving(certificate_files) as port,
        KvnodeClient(
            f"https://127.0.0.1:{port}", tls=ClientTls(ca_file=certificate_files.trusted)
        ) as kv,
    ):
        assert await kv.put("a", "1")


async def test_client_without_a_ca_file_trusts_the_system_cas(
    certificate_files: CertificateFiles, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", certificate_files.trusted)
    async with serving(certificate_files) as port, KvnodeClient(f"https://127.0.0.1:{port}") as kv:
        assert await kv.put("a", "1")


async def test_health_checks_trust_the_system_cas(
    certificate_files: CertificateFiles, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", certificate_files.trusted)
    prober = Prober()
    async with serving(certificate_files) as port:
        definition = CheckDefinition(http=f"https://127.0.0.1:{port}/")
        check = Check("n", "c", name="c", type="http", definition=definition)
        found = await prober.probe(check)
    assert found.status == PASSING, found.output


def test_peers_accept_the_certificate(certificate_files: CertificateFiles) -> None:
    contexts = build(
        TlsFiles(
            cert=certificate_files.cert, key=certificate_files.key, ca=certificate_files.trusted
        )
    )
    assert "127.0.0.1" in contexts.leaf.names


async def test_the_api_server_is_trusted(
    certificate_files: CertificateFiles, tmp_path: Path
) -> None:
    """A certificate from another CA or for another name is still rejected."""
    (tmp_path / "token").write_text("t")
    (tmp_path / "namespace").write_text("default")
    shutil.copy(certificate_files.trusted, tmp_path / "account.crt")
    (tmp_path / "account.crt").replace(tmp_path / "ca.crt")
    async with serving(certificate_files) as port:

        def api(host: str) -> ApiServer:
            url = f"https://{host}:{port}"
            return ApiServer(Config(kubernetes_api=url, kubernetes_credentials=str(tmp_path)))

        # the connection works; only the body is wrong
        with pytest.raises(ApiServerFailed, match="status 200"):
            await api("127.0.0.1").call("GET", "/api")
        with pytest.raises(ApiServerFailed, match="not the API server"):
            await api("localhost").call("GET", "/api")
        (tmp_path / "other").mkdir()
        shutil.copy(plain(tmp_path / "other").trusted, tmp_path / "ca.crt")
        with pytest.raises(ApiServerFailed, match="not the API server"):
            await api("127.0.0.1").call("GET", "/api")


async def test_names_and_chains_are_still_checked(
    certificate_files: CertificateFiles, tmp_path: Path
) -> None:
    (tmp_path / "other").mkdir()
    other = plain(tmp_path / "other")
    async with serving(certificate_files) as port:
        for url, ca in (
            (f"https://localhost:{port}", certificate_files.trusted),
            (f"https://127.0.0.1:{port}", other.trusted),
        ):
            tls = ClientTls(ca_file=ca)
            async with KvnodeClient(url, tls=tls, patient=False, timeout_s=5) as kv:
                with pytest.raises(PeerUnreachable, match="certificate"):
                    await kv.get("a")


async def test_statefulset_size_is_read_if_the_ca_has_no_key_usage(tmp_path: Path) -> None:
    async with StandIn(tmp_path) as api:
        api.statefulset("kv", 3)
        account = api.account("kv", ("get", "statefulsets", "kv"))
        settings = Config(
            kubernetes_api=api.url, kubernetes_statefulset="kv", kubernetes_credentials=str(account)
        )
        assert (await ApiServer(settings).scale()).replicas == 3


def test_all_contexts_are_created_in_one_module() -> None:
    """A context without these settings could work on one Python version and fail on the next."""
    package = Path(__file__).parents[3] / "kvnode"
    makers = ("ssl.SSLContext(", "create_default_context(", "ssl=True")
    found = {
        str(path.relative_to(package))
        for path in package.rglob("*.py")
        if any(maker in path.read_text() for maker in makers)
    }
    assert found == {"common/tls/ssl_context.py"}
    assert not trusting_context().verify_flags & ssl.VERIFY_X509_STRICT
