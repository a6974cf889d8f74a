"""An in-process server and a real process take the same options and requests."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.support.certificates import Files, files
from tests.support.http.endpoint import Endpoint
from tests.support.processes import LONG_TIMEOUTS, running_cluster
from tests.support.server import HttpNode

__all__ = ["files"]


@pytest.fixture(params=["in-process", pytest.param("process", marks=pytest.mark.integration)])
async def node(
    request: pytest.FixtureRequest, is_secure: bool, files: Files, tmp_path: Path
) -> AsyncIterator[Endpoint]:
    options = {"tls": files, "acls": True} if is_secure else {}
    if request.param == "in-process":
        async with HttpNode(**options) as started:
            yield started
    else:
        async with running_cluster(tmp_path, 1, flags=LONG_TIMEOUTS, **options) as cluster:
            await cluster.ready()
            yield await cluster.leader()


@pytest.mark.parametrize("is_secure", [False, True], ids=["open", "secure"])
async def test_tls_and_acls_are_options(node: Endpoint, is_secure: bool) -> None:
    assert node.url.startswith("https://") is is_secure
    assert await node.request_json("PUT", "/v1/kv/a", [1]) is True
    assert (await node.request("GET", "/v1/kv/a?raw")).outcome == (200, b"[1]")
    assert (await node.request("PUT", "/v1/kv/a", token="")).status == (403 if is_secure else 200)
    with pytest.raises(AssertionError, match="missing"):
        await node.request_json("GET", "/v1/kv/missing")
