"""``CONSUL_HTTP_ADDR`` counts only if it names kvnode, whichever other servers run."""

from contextlib import AsyncExitStack, nullcontext

import pytest
from aiohttp import web

from kvnode.client import KvnodeClient, environment
from kvnode.errors import BadRequest, PeerUnreachable
from tests.client.scripted_server import scripted_handler, serving


@pytest.mark.parametrize(
    ("named", "default", "writes"),
    [
        ("consul", "kvnode", [[], []]),
        ("socket", "kvnode", [[], []]),
        ("kvnode", "kvnode", [["secret"], []]),
        ("consul", "consul", [[], []]),
        ("consul", "down", [[], []]),
        ("down", "kvnode", [[], []]),
    ],
)
async def test_client_writes_only_to_the_kvnode_that_the_variable_names(
    named: str,
    default: str,
    writes: list,
    refusing: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    addresses, requests = [], []
    async with AsyncExitStack() as stack:
        for kind in (named, default):
            headers = {"X-Kvnode-Node": "n"} if kind == "kvnode" else {}
            bodies = [b'"10.0.0.1:8300"', b"true"] if kind == "consul" else [b"true"]
            handler, seen = scripted_handler(
                *[web.Response(body=body, headers=headers) for body in bodies]
            )
            address = await stack.enter_async_context(serving(handler))
            addresses.append({"down": refusing, "socket": "unix:///missing"}.get(kind, address))
            requests.append(seen)
        monkeypatch.delenv("KVNODE_HTTP_ADDR", raising=False)
        monkeypatch.setenv("CONSUL_HTTP_ADDR", addresses[0])
        monkeypatch.setenv("CONSUL_HTTP_TOKEN", "secret")
        monkeypatch.setattr(environment, "DEFAULT_ADDRESS", addresses[1])
        async with KvnodeClient(patient=False) as kv:
            expected = {"down": pytest.raises(PeerUnreachable), "kvnode": nullcontext()}
            with expected.get(named, pytest.raises(BadRequest, match="set KVNODE_HTTP_ADDR")):
                await kv.put("a", "1")
    assert writes == [
        [each.headers.get("X-Consul-Token") for each in seen if each.method == "PUT"]
        for seen in requests
    ]
