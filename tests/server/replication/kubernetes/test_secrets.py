"""A Job creates each Secret once, with minimal permissions. The tests use a fake API server."""

import asyncio
import base64
import ssl
import subprocess
import sys
import uuid
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from kvnode.common.tls import authority
from kvnode.errors import ApiServerFailed
from kvnode.server.config import Config
from kvnode.server.replication.kubernetes import ApiServer
from kvnode.server.replication.kubernetes.secrets import CertificateRequest, Secrets
from kvnode.server.replication.transport.secret import parse_secrets
from tests.support.deployment import api_server

RIGHTS = [
    ("create", "secrets", ""),
    *((verb, "secrets", name) for verb in ("get", "patch") for name in ("kv-tls", "kv-tls-ca", "kv-peers")),
]  # fmt: skip
HOSTS = ("localhost", "*.kv-headless.default.svc.cluster.local", "127.0.0.1", "::1")
REQUEST = CertificateRequest("kv-tls", "kv-tls-ca", HOSTS, 90)


@pytest.fixture
async def server(tmp_path: Path) -> AsyncIterator[api_server.ApiServer]:
    async with api_server.ApiServer(tmp_path) as server:
        yield server


def secrets(server: api_server.ApiServer, *rights: tuple[str, str, str]) -> Secrets:
    folder = server.account("job", *(rights or RIGHTS))
    return Secrets(ApiServer(Config(kubernetes_api=server.url, kubernetes_credentials=str(folder))))


async def test_peer_secret_is_created_once_and_kept(server: api_server.ApiServer) -> None:
    """A new secret during an upgrade would separate the new pods from the old ones."""
    job = secrets(server)
    assert await job.ensure_peer_secret("kv-peers", "secret") == "Secret kv-peers: made"
    made = server.secret("kv-peers")["secret"]
    assert len(made) >= 32
    assert await job.ensure_peer_secret("kv-peers", "secret") == "Secret kv-peers: kept"
    assert server.secret("kv-peers")["secret"] == made
    with pytest.raises(ApiServerFailed, match="has no token"):
        await job.ensure_peer_secret("kv-peers", "token")


@pytest.mark.integration
@pytest.mark.parametrize(
    ("mounted", "ready", "is_running"),
    [(None, 0, False), ("other", 0, True), ("kv-peers", 0, False), ("kv-peers", 2, True)],
)
async def test_secret_for_running_pods_still_accepts_peers_without_one(
    server: api_server.ApiServer, mounted: str | None, ready: int, is_running: bool
) -> None:
    """With ``kubectl apply``, the StatefulSet already mounts the Secret when the Job runs."""
    if mounted:
        volumes = [{"secret": {"secretName": mounted}}]
        server.statefulset("kv", 3, template={"spec": {"volumes": volumes}})
        server.objects["statefulsets", "kv"]["status"]["readyReplicas"] = ready
    folder = server.account("job", *RIGHTS, ("get", "statefulsets", "kv"))
    command = [
        sys.executable, "-m", "kvnode", "kubernetes", "ensure-secrets", "--peer-secret=kv-peers",
        "--statefulset=kv", f"--kubernetes-api={server.url}", f"--kubernetes-credentials={folder}",
    ]  # fmt: skip
    await asyncio.to_thread(subprocess.run, command, capture_output=True, check=True)
    parsed = parse_secrets(server.secret("kv-peers")["secret"].decode(), "test")
    assert len(parsed.accepted) == 1
    assert (parsed.none_accepted, parsed.proving is None) == (is_running, is_running)


async def test_tokens_are_created_once_and_missing_ones_are_added(
    server: api_server.ApiServer,
) -> None:
    """Replacing a token would lock out its users. The message contains no token."""
    job = secrets(server)
    assert await job.ensure_tokens("kv-peers", ["management"]) == "Secret kv-peers: made"
    made = server.secret("kv-peers")
    assert str(uuid.UUID(made["management"].decode())) == made["management"].decode()
    results = await job.ensure_tokens("kv-peers", ["management", "jobs"])
    assert results == "Secret kv-peers: kept, with jobs added"
    assert await job.ensure_tokens("kv-peers", ["management", "jobs"]) == "Secret kv-peers: kept"
    assert server.secret("kv-peers").keys() == {"management", "jobs"}
    assert server.secret("kv-peers")["management"] == made["management"]


async def test_concurrent_jobs_agree_on_the_secret(server: api_server.ApiServer) -> None:
    """The second Job uses the Secret that the first one created."""
    server.delay_s = 0.02
    results = await asyncio.gather(
        *(secrets(server).ensure_peer_secret("kv-peers", "secret") for _ in range(5))
    )
    assert sorted(results) == ["Secret kv-peers: kept"] * 4 + ["Secret kv-peers: made"]


async def test_two_jobs_that_add_the_same_token_agree(server: api_server.ApiServer) -> None:
    """A client that has read the first Job's token can keep using it."""
    await secrets(server).ensure_tokens("kv-peers", ["management"])
    server.delay_s = 0.02
    jobs = (secrets(server).ensure_tokens("kv-peers", ["management", "jobs"]) for _ in range(4))
    results = await asyncio.gather(*jobs)
    assert sorted(results) == [
        *["Secret kv-peers: kept"] * 3,
        "Secret kv-peers: kept, with jobs added",
    ]


@pytest.mark.integration
async def test_generated_certificate_is_accepted_by_peers(
    server: api_server.ApiServer, tmp_path: Path
) -> None:
    """It covers every name and is signed by the bundled CA, whose key is in a separate Secret."""
    assert await secrets(server).ensure_certificate(REQUEST) == "Secret kv-tls: made"
    data = server.secret("kv-tls")
    assert data.keys() == {"tls.crt", "tls.key", "ca.crt"}
    assert set(authority.hosts(data["tls.crt"])) == set(HOSTS)
    assert server.objects["secrets", "kv-tls"]["type"] == "kubernetes.io/tls"
    for name, content in data.items():
        (tmp_path / name).write_bytes(content)
    context = ssl.create_default_context(cafile=str(tmp_path / "ca.crt"))
    context.load_cert_chain(tmp_path / "tls.crt", tmp_path / "tls.key")
    checked = await asyncio.to_thread(
        subprocess.run,
        ["openssl", "verify", "-CAfile", str(tmp_path / "ca.crt"), str(tmp_path / "tls.crt")],
        capture_output=True, check=False,
    )  # fmt: skip
    assert checked.returncode == 0, checked.stdout
    assert server.secret("kv-tls-ca")["tls.crt"] == data["ca.crt"]
    assert (await secrets(server).ensure_certificate(REQUEST)).startswith(
        "Secret kv-tls: kept, good"
    )
    assert server.secret("kv-tls") == data


@pytest.mark.parametrize(
    ("was", "why"),
    [
        (REQUEST._replace(days=20), "expires in 1"),
        (REQUEST._replace(hosts=HOSTS[:1]), "not for *.kv-headless"),
    ],
)
async def test_a_certificate_is_renewed_by_the_same_ca(
    server: api_server.ApiServer, was: CertificateRequest, why: str
) -> None:
    """Peers with the old and the new certificate must keep trusting each other."""
    job = secrets(server)
    await job.ensure_certificate(was)
    before = server.secret("kv-tls")
    assert why in await job.ensure_certificate(REQUEST)
    after = server.secret("kv-tls")
    assert after["ca.crt"] == before["ca.crt"]
    assert after["tls.crt"] != before["tls.crt"]
    assert after["tls.key"] != before["tls.key"]
    assert "kept" in await job.ensure_certificate(REQUEST)


async def test_without_its_ca_a_certificate_is_not_renewed(server: api_server.ApiServer) -> None:
    """A new CA would separate the new pods from the old ones."""
    job = secrets(server)
    await job.ensure_certificate(REQUEST._replace(days=20))
    before = server.secret("kv-tls")
    del server.objects["secrets", "kv-tls-ca"]
    with pytest.raises(ApiServerFailed, match="restore it"):
        await job.ensure_certificate(REQUEST)
    assert server.secret("kv-tls") == before
    assert ("secrets", "kv-tls-ca") not in server.objects


async def test_missing_permissions_and_foreign_secrets_are_reported(
    server: api_server.ApiServer,
) -> None:
    """Each error includes advice."""
    with pytest.raises(ApiServerFailed, match="Role with `create` on secrets"):
        await secrets(server, ("get", "secrets", "kv-peers")).ensure_peer_secret("kv-peers", "s")
    server.objects["secrets", "kv-peers"] = {"data": {"secret": "not base64!"}}
    with pytest.raises(ApiServerFailed, match="cannot be read"):
        await secrets(server).ensure_peer_secret("kv-peers", "secret")
    server.objects["secrets", "kv-tls"] = {
        "data": {"tls.crt": base64.b64encode(b"none").decode(), "ca.crt": "", "tls.key": ""}
    }
    with pytest.raises(ApiServerFailed, match="restore it"):
        await secrets(server).ensure_certificate(REQUEST)


@pytest.mark.integration
async def test_command_works_with_the_arguments_of_the_chart(server: api_server.ApiServer) -> None:
    """It exits with 1 and a reason if the API server is down."""
    folder = server.account("job", *RIGHTS)
    words = [
        sys.executable, "-m", "kvnode", "kubernetes", "ensure-secrets", "--kubernetes-api", server.url,
        "--kubernetes-credentials", str(folder), "--tls-secret=kv-tls", "--tls-days=90",
        *(f"--tls-name={host}" for host in HOSTS), "--peer-secret=kv-peers", "--peer-secret-key=secret",
    ]  # fmt: skip

    async def run() -> tuple[int | None, str]:
        process = await asyncio.create_subprocess_exec(*words, stderr=asyncio.subprocess.PIPE)
        _, results = await process.communicate()
        return process.returncode, results.decode()

    code, results = await run()
    assert (code, results.splitlines()) == (0, ["Secret kv-peers: made", "Secret kv-tls: made"])
    code, results = await run()
    assert code == 0
    assert "Secret kv-peers: kept" in results
    await server.stop()
    code, results = await run()
    assert code == 1
    assert "cannot be reached" in results
