"""Reading and writing single keys with ``KvnodeClient``."""

from typing import Any

import pytest
from aiohttp import web

from kvnode.errors import (
    BadRequest,
)
from tests.client.scripted_server import PAIR, client, refused_address, scripted_handler, serving

pytestmark = pytest.mark.usefixtures("virtual_time")


async def test_get_returns_the_pair_as_it_is_stored() -> None:
    """Flags use all 64 bits, and keys may contain spaces and non-ASCII letters."""
    handler, seen = scripted_handler(web.Response(text=PAIR, headers={"X-Consul-Index": "9"}))
    async with serving(handler) as url, client(url) as kv:
        pair = await kv.get("a b/ç")
    assert pair is not None
    assert (pair.key, pair.value, pair.flags) == ("a b/ç", b"hi", 2**64 - 1)
    assert (pair.create_index, pair.modify_index, pair.lock_index) == (3, 9, 1)
    assert pair.session == "6f1c2c1e-8a2b-4c37-9d55-0f9a6f0f8f11"
    assert seen[0].raw_path == "/v1/kv/a%20b/%C3%A7"


async def test_an_empty_value_is_empty_bytes() -> None:
    text = PAIR.replace('"aGk="', "null")
    handler, _ = scripted_handler(web.Response(text=text))
    async with serving(handler) as url, client(url) as kv:
        pair = await kv.get("x")
    assert pair is not None
    assert pair.value == b""


async def test_a_missing_key_is_none_and_keeps_its_index() -> None:
    headers = {
        "X-Consul-Index": "7", "X-Consul-KnownLeader": "true", "X-Consul-LastContact": "12",
        "X-Kvnode-Node": "kvnode-1",
    }  # fmt: skip
    handler, seen = scripted_handler(web.Response(status=404, headers=headers))
    async with serving(handler) as url, client(url) as kv:
        response = await kv.read("x", consistency="stale", index=7, wait_s=1.5)
        assert await kv.list("x") == ()
        assert await kv.keys("x", separator="/") == ()
    assert (response.value, response.index, response.known_leader) == (None, 7, True)
    assert (response.last_contact_ms, response.node) == (12, "kvnode-1")
    assert seen[0].query_string == "stale=&index=7&wait=1500ms"
    assert seen[2].query_string == "keys=&separator=/"


async def test_special_characters_in_a_key_are_escaped() -> None:
    """In a key, %2F is not a slash and a question mark does not start a query."""
    handler, seen = scripted_handler(web.Response(text="true"))
    async with serving(handler) as url, client(url) as kv:
        assert await kv.put("a%2Fb?c#d", "v", flags=7, cas=0)
    assert seen[0].raw_path == "/v1/kv/a%252Fb%3Fc%23d?flags=7&cas=0"


async def test_failed_cas_returns_false() -> None:
    handler, _ = scripted_handler(web.Response(text="false"))
    async with serving(handler) as url, client(url) as kv:
        assert await kv.put("k", b"v", cas=1) is False
        assert await kv.delete("k", cas=1) is False


@pytest.mark.parametrize("value", [{"a": 1}, [("a", "1")], 5])
async def test_a_value_is_bytes_or_text(value: Any) -> None:
    """Aiohttp would send a dictionary as the form a=1."""
    handler, seen = scripted_handler(web.Response(text="true"))
    async with serving(handler) as url, client(url) as kv:
        with pytest.raises(TypeError, match="bytes or str"):
            await kv.put("k", value)
        with pytest.raises(TypeError, match="bytes or str"):
            kv.transaction().put("k", value)
    assert seen == []


async def test_empty_key_and_leading_slash_are_rejected_locally() -> None:
    """The server would strip a leading slash and use a different key."""
    async with client(refused_address()) as kv:
        with pytest.raises(BadRequest):
            await kv.put("", b"")
        with pytest.raises(BadRequest):
            await kv.get("/x")
