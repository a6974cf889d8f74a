"""A listener on loopback serves no page that has made its own name resolve to loopback."""

import socket

import pytest

from tests.support.http.endpoint import MANAGEMENT

DEFAULTS = {"http_allowed_hosts": (), "cluster_hosts": ("kv.corp.example", "*")}


async def status(node, host, path="/v1/kv/secret"):
    return (await node.request("GET", path, headers={"Host": host})).status


@pytest.mark.parametrize("fast_path", [True, False])
@pytest.mark.parametrize("acls", [{}, {"acl_enabled": True, "acl_default_policy": "warn"}])
async def test_foreign_name_is_rejected(start, fast_path, acls):
    node = await start(fast_path=fast_path, **DEFAULTS, **acls)
    for host in (
        "pages.example",
        "pages.example:8500",
        "localhost.pages.example",
        "127.0.0.1.pages.example",
        "kvnode-0.pages.example",
        "kv.corp",
        "a b",
    ):
        for path in ("/v1/kv/secret", "/v1/watch/", "/ui/", "/v1/snapshot"):
            assert await status(node, host, path) == 403, (host, path)
    response = await node.request("PUT", "/v1/kv/secret", "x", headers={"Host": "pages.example"})
    assert b"http_allowed_hosts" in response.body
    assert await status(node, "localhost") == 404
    assert await status(node, "pages.example", "/health/live") == 200


async def test_names_of_the_node_are_accepted(start):
    settings = DEFAULTS | {"http_allowed_hosts": ("Proxy.Example",), "advertise": "n1.example:8300"}
    node = await start(**settings)
    for host in (
        "127.0.0.1:8500",
        "[::1]:8500",
        "192.0.2.7",
        "LOCALHOST.:8500",
        "kv.localhost",
        "host.docker.internal:8500",
        "kvnode-0",
        "kvnode-0.node.consul",
        socket.gethostname(),
        "n1.example:8500",
        "kv.corp.example",
        "kv:8500",
        "proxy.example:443",
        "",
    ):
        assert await status(node, host) == 404, host


@pytest.mark.parametrize(
    "settings",
    [
        {"client": "0.0.0.0"},
        {"client": "::"},
        {"http_allowed_hosts": ("*",)},
        {"acls": True, "acl_initial_management": MANAGEMENT},
    ],
)
async def test_other_listeners_accept_every_name(start, settings):
    assert await status(await start(**DEFAULTS | settings), "pages.example") == 404
