"""Tests of ``GET /times``."""

from tests.support.server import Start


async def test_known_indexes_have_a_time(start: Start) -> None:
    node = await start({"changed_at": {7: 1_000_000_000.9}.get})
    assert (await node.request("GET", "/times?indexes=7,8")).json == {"7": "2001-09-09T01:46:40Z"}
    for wrong in ("", "?indexes=7,x", "?indexes=" + "1," * 1000 + "1"):
        assert (await node.request("GET", f"/times{wrong}")).status == 400
