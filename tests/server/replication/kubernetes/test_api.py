"""Each response of the API server becomes a value, or an error with advice."""

import asyncio
import gc
import socket
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from kvnode.errors import ApiServerFailed
from kvnode.server.config import Config
from kvnode.server.replication.kubernetes import ApiServer
from kvnode.server.replication.ports import Scale
from tests.support.deployment import api_server

GET = ("get", "statefulsets", "kvnode")
PATCH = ("patch", "pods", "")


@pytest.fixture(scope="module")
def pki(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Generate the keys once, because that is slow."""
    return tmp_path_factory.mktemp("api")


@pytest.fixture
async def server(pki: Path) -> AsyncIterator[api_server.ApiServer]:
    async with api_server.ApiServer(pki) as server:
        server.statefulset("kvnode", 3)
        server.pod("kvnode-1")
        yield server


def settings_for(server: api_server.ApiServer, *rights: tuple[str, str, str]) -> Config:
    folder = server.account("kvnode", *rights)
    return Config(
        kubernetes_api=server.url,
        kubernetes_statefulset="kvnode",
        node_name="kvnode-1",
        kubernetes_credentials=str(folder),
    )


def put(settings: Config, name: str, content: bytes | None) -> None:
    """Replace a file of the service account, or delete it if ``content`` is None."""
    path = Path(settings.kubernetes_credentials, name)
    if content is None:
        path.unlink()
    else:
        path.write_bytes(content)


def foreign_ca(folder: Path) -> bytes:
    return api_server.certificates(folder, ["localhost"])[0].read_bytes()


async def failure(settings: Config, timeout_s: float = 30.0) -> str:
    with pytest.raises(ApiServerFailed) as caught:
        await ApiServer(settings, timeout_s=timeout_s).scale()
    return str(caught.value)


async def test_the_size_of_a_statefulset_is_read(server: api_server.ApiServer) -> None:
    api = ApiServer(settings_for(server, GET), timeout_s=30.0)
    assert await api.scale() == Scale("kvnode", 3, 0)
    server.statefulset("kvnode", 5, ordinals={"start": 2})
    assert await api.scale() == Scale("kvnode", 5, 2)
    path = "/apis/apps/v1/namespaces/default/statefulsets/kvnode"
    assert server.requests == [("GET", path)] * 2


async def test_the_token_and_the_ca_are_read_again_for_each_call(
    server: api_server.ApiServer,
) -> None:
    """The kubelet rotates the token about once an hour."""
    settings = settings_for(server, GET)
    api = ApiServer(settings)
    await api.scale()
    server.rights["another"] = server.rights.pop("token-of-kvnode")
    assert "not accepted" in await failure(settings)
    put(settings, "token", b"another\n")
    assert (await api.scale()).replicas == 3


@pytest.mark.parametrize(
    ("spec", "expected_message"),
    [
        ({"replicas": None}, "has no valid replica count"),
        ({"replicas": -1}, "has no valid replica count"),
        ({"replicas": True}, "has no valid replica count"),
        ({"replicas": "3"}, "has no valid replica count"),
        ({"replicas": 3, "ordinals": {"start": "x"}}, "has no valid replica count"),
    ],
)
async def test_invalid_replica_count_is_an_error(
    server: api_server.ApiServer, spec: dict[str, object], expected_message: str
) -> None:
    server.statefulset("kvnode", 3)
    server.objects["statefulsets", "kvnode"]["spec"] = spec
    assert expected_message in await failure(settings_for(server, GET))


async def test_statefulset_that_is_being_deleted_has_no_size(server: api_server.ApiServer) -> None:
    """Its pods stop, but their volumes may be used again."""
    settings = settings_for(server, GET)
    found = server.objects["statefulsets", "kvnode"]
    found["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    assert "being deleted" in await failure(settings)
    del server.objects["statefulsets", "kvnode"]
    assert "check kubernetes_statefulset" in await failure(settings)


async def test_missing_statefulset_is_distinguished_from_an_error(
    server: api_server.ApiServer,
) -> None:
    """Before the first installation there is no StatefulSet, and nothing to scale down."""
    settings = settings_for(server, GET)
    api = ApiServer(settings)
    assert (await api.find_scale()) == Scale("kvnode", 3, 0)
    del server.objects["statefulsets", "kvnode"]
    assert await api.find_scale() is None
    server.fault = 503
    with pytest.raises(ApiServerFailed):
        await api.find_scale()


async def test_missing_permission_names_the_required_role(server: api_server.ApiServer) -> None:
    message = await failure(settings_for(server))
    assert 'cannot get resource "statefulsets"' in message
    assert "Role with `get` on statefulsets, resourceNames [kvnode]" in message


@pytest.mark.parametrize("status", [429, 500, 503, 302])
async def test_server_error_is_reported_as_retryable(
    server: api_server.ApiServer, status: int
) -> None:
    server.fault = status
    assert "will be retried" in await failure(settings_for(server, GET))


async def test_slow_api_server_times_out(server: api_server.ApiServer) -> None:
    settings = settings_for(server, GET)
    server.delay_s = 0.5
    message = await failure(settings, 0.1)
    assert "did not respond within 0.1 s" in message
    assert "NetworkPolicy" in message


async def test_unreachable_api_server_is_reported(server: api_server.ApiServer) -> None:
    settings = settings_for(server, GET)
    await server.stop()
    assert "cannot be reached" in await failure(settings)


@pytest.mark.parametrize("turns", range(4))
async def test_fake_server_closes_connections_that_arrive_during_shutdown(
    server: api_server.ApiServer, turns: int
) -> None:
    """Pods query it constantly, including in the iteration in which a test ends."""
    with socket.create_connection(("127.0.0.1", server.port)):
        for _ in range(turns):
            await asyncio.sleep(0)
        await server.stop()
    for _ in range(10):  # lets it notice the disconnect and close
        await asyncio.sleep(0)
    gc.collect()  # an unclosed socket raises a warning, which fails the test


async def test_server_with_another_ca_does_not_receive_the_token(
    server: api_server.ApiServer, tmp_path: Path
) -> None:
    settings = settings_for(server, GET)
    other = foreign_ca(tmp_path)
    put(settings, "ca.crt", other)
    message = await failure(settings)
    assert "is not the API server" in message
    assert server.requests == []


@pytest.mark.parametrize("name", ["token", "ca.crt", "namespace"])
async def test_missing_service_account_is_reported(server: api_server.ApiServer, name: str) -> None:
    settings = settings_for(server, GET)
    put(settings, name, None)
    message = await failure(settings)
    assert f"{settings.kubernetes_credentials}/{name}" in message
    assert "automountServiceAccountToken: true" in message


async def test_malformed_and_oversized_responses_are_errors() -> None:
    responses = [
        b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\n[[[[",
        b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}",
        b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nnull",
        b"HTTP/1.1 200 OK\r\n\r\n" + b"x" * (5 << 20),
        b"SSH-2.0-x\r\n",
        b"",
    ]

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(responses[0])  # aiohttp repeats a request that gets no response
        writer.close()

    listening = await asyncio.start_server(serve, "127.0.0.1", 0, limit=1 << 16)
    port = listening.sockets[0].getsockname()[1]
    settings = Config(
        kubernetes_api=f"http://127.0.0.1:{port}",
        kubernetes_statefulset="kvnode",
        kubernetes_namespace="x",
    )
    async with listening:
        while responses:
            await failure(settings)
            del responses[0]


async def test_silent_port_times_out() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"http://127.0.0.1:{silent.getsockname()[1]}"
        settings = Config(kubernetes_api=url, kubernetes_statefulset="s", kubernetes_namespace="x")
        assert "did not respond" in await failure(settings, 0.1)


async def test_the_own_pod_is_labelled_and_keeps_its_other_labels(
    server: api_server.ApiServer,
) -> None:
    api = ApiServer(settings_for(server, PATCH), timeout_s=30.0)
    await api.label_pod({"kvnode/leader": "true"})
    labels = {"app.kubernetes.io/name": "kvnode", "kvnode/leader": "true"}
    assert server.labels("kvnode-1") == labels


async def test_labelling_without_permission_names_the_permission(
    server: api_server.ApiServer,
) -> None:
    with pytest.raises(ApiServerFailed, match="`patch` on pods"):
        await ApiServer(settings_for(server, GET), timeout_s=30.0).label_pod(
            {"kvnode/leader": "true"}
        )


async def test_close_completes_pending_callbacks(server: api_server.ApiServer) -> None:
    server.delay_s = 5.0
    api = ApiServer(settings_for(server, GET), timeout_s=30.0)
    responses: list[object] = []
    api.request_scale(lambda value, error: responses.append((value, str(error))))
    await asyncio.sleep(0)
    await api.close()
    assert responses == [(None, "this node is stopping")]
