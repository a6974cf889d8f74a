"""Which of several addresses receives the download or the upload of a snapshot."""

from io import BytesIO

import pytest
from aiohttp import web

from kvnode.client import KvnodeClient
from kvnode.errors import ConnectionRefused, NoLeader, NotNow, PeerUnreachable, PermissionDenied
from tests.client.scripted_server import scripted_handler, serving

pytestmark = pytest.mark.usefixtures("virtual_time")

KVNODE = {"X-Consul-Index": "9", "X-Kvnode-Node": "n1"}
ARCHIVE = web.Response(body=b"archive", headers=KVNODE)
NO_LEADER = web.Response(status=500, text="No cluster leader", headers=KVNODE)
LAGGING = web.Response(
    status=500, text="timed out, try again: this node could not catch up in time", headers=KVNODE
)
NO_BACKENDS = web.Response(status=503, text="No server is available", content_type="text/html")


@pytest.mark.parametrize("response", [LAGGING, NO_LEADER, NO_BACKENDS])
async def test_save_passes_over_a_node_that_cannot_serve_it(response: web.Response) -> None:
    pieces: list[bytes] = []
    async with (
        serving(scripted_handler(response)[0]) as first,
        serving(scripted_handler(ARCHIVE)[0]) as second,
        KvnodeClient([first, second]) as kv,
    ):
        assert await kv.save_snapshot(pieces.append) == 9
    assert b"".join(pieces) == b"archive"


async def test_failed_save_reports_the_first_response(refusing: str) -> None:
    async with (
        serving(scripted_handler(NO_LEADER)[0]) as first,
        serving(scripted_handler(LAGGING)[0]) as second,
        KvnodeClient([refusing, first, second, refusing]) as kv,
    ):
        with pytest.raises(NoLeader):
            await kv.save_snapshot(lambda _: None)


async def test_error_of_a_wrong_address_does_not_hide_the_error_of_a_node(refusing: str) -> None:
    not_found = web.Response(status=404, text="<h1>Not Found</h1>", content_type="text/html")
    async with (
        serving(scripted_handler(not_found)[0]) as proxy,
        serving(scripted_handler(NO_LEADER)[0]) as leaderless,
    ):
        for node, error in ((leaderless, NoLeader), (refusing, ConnectionRefused)):
            async with KvnodeClient([proxy, node]) as kv:
                with pytest.raises(error):
                    await kv.save_snapshot(lambda _: None)


async def test_denied_save_is_not_repeated() -> None:
    denied = web.Response(status=403, text="Permission denied", headers=KVNODE)
    handler, seen = scripted_handler(denied, ARCHIVE)
    async with serving(handler) as a, serving(handler) as b, KvnodeClient([a, b]) as kv:
        with pytest.raises(PermissionDenied):
            await kv.save_snapshot(lambda _: None)
    assert len(seen) == 1


async def test_save_that_has_begun_is_not_repeated() -> None:
    """The sink would receive the beginning of one archive and then another archive."""

    def sink(_piece: bytes) -> None:
        raise PeerUnreachable("the sink's destination is down", took_effect="no")

    handler, seen = scripted_handler(ARCHIVE)
    async with serving(handler) as a, serving(handler) as b, KvnodeClient([a, b]) as kv:
        with pytest.raises(PeerUnreachable, match="the sink's destination"):
            await kv.save_snapshot(sink)
    assert len(seen) == 1


@pytest.mark.parametrize("response", [LAGGING, NO_LEADER, NO_BACKENDS])
async def test_restore_that_got_a_response_is_not_repeated(response: web.Response) -> None:
    handler, seen = scripted_handler(response)
    async with serving(handler) as a, serving(handler) as b, KvnodeClient([a, b]) as kv:
        with pytest.raises(NotNow):
            await kv.restore_snapshot(BytesIO(b"archive"), 7)
    assert len(seen) == 1
