"""Reads the routes outside ``/v1`` that an operation can do without."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from kvnode.client.network.requester import Requester
from kvnode.client.results import parse_object
from kvnode.errors import BadRequest, KvnodeError, NoLeader, Overloaded, RemoteProtocolError


async def read_optional(
    requester: Requester, path: str, query: Sequence[tuple[str, str]] = ()
) -> dict[str, Any]:
    """Return a route's JSON object, or an empty one if the route is unavailable.

    Consul lacks such routes. A proxy that passes only ``/v1/`` may respond with any
    status or body, or close the connection, so the usual retries would only use up the timeout.

    Raises:
        KvnodeError: The cluster itself is unavailable.
    """

    async def read(*, retry: bool) -> dict[str, Any]:
        reply = await requester.request("GET", path, query, safe=True, retry=retry)
        return parse_object(reply.body)

    try:
        return await read(retry=False)
    except BadRequest, RemoteProtocolError:
        return {}
    except NoLeader, Overloaded:
        with suppress(BadRequest):
            return await read(retry=True)
    except KvnodeError:
        # A node may have failed instead, so find one that responds before blaming the route.
        with suppress(BadRequest):
            await requester.request("GET", "/v1/status/leader", safe=True)
        with suppress(KvnodeError):
            return await read(retry=False)
    return {}
