"""The choice between ``CONSUL_HTTP_ADDR`` and the default address."""

from __future__ import annotations

from contextlib import AsyncExitStack, nullcontext

import pytest
from aiohttp import web

from kvnode.client import KvnodeClient, environment
from kvnode.errors import PeerUnreachable
from tests.client.scripted_server import scripted_handler, serving


@pytest.mark.parametrize(
    ("named", "default", "writes"),
    [
        ("consul", "kvnode", [[], [None]]),
        ("socket", "kvnode", [[], [None]]),
        ("kvnode", "kvnode", [["secret"], []]),
        ("consul", "consul", [["secret"], []]),
        ("consul", "down", [["secret"], []]),
        ("down", "kvnode", [[], []]),
    ],
)
async def test_local_kvnode_is_preferred_only_to_consul(
    named: str,
    default: str,
    writes: list,
    refusing: str,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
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
            with pytest.raises(PeerUnreachable) if named == "down" else nullcontext():
                await kv.put("a", "1")
    assert writes == [
        [each.headers.get("X-Consul-Token") for each in seen if each.method == "PUT"]
        for seen in requests
    ]
    assert caplog.text.count("Set KVNODE_HTTP_ADDR") == (named in ("consul", "socket"))
