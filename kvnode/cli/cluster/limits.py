"""Reads and writes the rate limits of single clients, for ``kvnode limit`` and ``kvnode status``."""

from typing import Any
from urllib.parse import quote

from kvnode.cli.output import fail
from kvnode.client import KvnodeClient
from kvnode.common.net.documents.usage import LimitJson
from kvnode.errors import BadRequest, PermissionDenied, Reason


async def list_limits(kv: KvnodeClient) -> list[LimitJson]:
    """Return the limits in force."""
    return list(await _request(kv, "GET", "/limits"))


async def set_limit(kv: KvnodeClient, client: str, rate: float, *, may_be_deleted: bool) -> bool:
    """Limit an accessor ID or an address, and return whether that changed anything."""
    flags = [("deleted", "")] if may_be_deleted else []
    return bool(await _request(kv, "PUT", _path(client), ("rate", f"{rate:f}"), *flags))


async def lift_limit(kv: KvnodeClient, client: str) -> bool:
    """Lift the limit of an accessor ID or an address, and return whether it had one."""
    return bool(await _request(kv, "DELETE", _path(client)))


def describe_client(limit: LimitJson) -> str:
    """Return the address or the accessor ID of a limit, with the token's description if that is known."""
    description = f" ({limit['Description']!r})" if limit["Description"] else ""
    return f"{limit['Client']}{description}"


def describe_rate(rate: float) -> str:
    """Return a rate with its unit."""
    return f"{rate:.10g} request{'s' * (rate != 1)}/s per node"


def _path(client: str) -> str:
    return "/limits/" + quote(client, safe="", errors="surrogateescape")


async def _request(kv: KvnodeClient, method: str, path: str, *query: tuple[str, str]) -> Any:
    try:
        return (await kv.requester.request(method, path, query, safe=True)).json()
    except PermissionDenied:
        raise  # the common handler names the missing permission
    except BadRequest as error:
        lacks_route = error.reason == Reason.UNKNOWN_ROUTE
        fail("limits require a kvnode server" if lacks_route else str(error))
