"""Streams a node's log from ``/v1/agent/monitor``."""

from collections.abc import AsyncGenerator

from kvnode.client import KvnodeClient
from kvnode.client.failures import error_from_response, not_connected
from kvnode.client.routes import make_query, route_url
from kvnode.errors import PeerUnreachable


async def follow_log(
    kv: KvnodeClient, level: str, *, as_json: bool, recent: bool = False
) -> AsyncGenerator[bytes]:
    """Yield new log lines of the first node that accepts a connection, until it closes the stream."""
    import aiohttp

    requester, query = kv.requester, make_query(loglevel=level, logjson=as_json, recent=recent)
    pool = await requester.pool()
    timeout = aiohttp.ClientTimeout(sock_connect=requester.connect_timeout_s)
    for base in requester.bases:
        url = route_url(base, "/v1/agent/monitor", query)
        try:
            async with pool.get(
                url, ssl=requester.ssl, server_hostname=requester.server_name, timeout=timeout,
                allow_redirects=False,
            ) as response:  # fmt: skip
                if response.status != 200:
                    body = await response.read()
                    raise error_from_response(url, response.status, response.headers, body)
                rest = b""
                async for (
                    chunk
                ) in response.content.iter_any():  # a chunk may end within a character
                    lines, newline, rest = (rest + chunk).rpartition(b"\n")
                    if newline:
                        yield lines + newline
                if rest:
                    yield rest
                return
        except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError) as error:
            if base is requester.bases[-1]:
                raise not_connected(
                    getattr(error, "os_error", error), str(base.origin())
                ) from error
        except aiohttp.ClientError as error:
            raise PeerUnreachable("the log stream was interrupted", took_effect="no") from error
