"""Reads and writes quotas."""

import json
import re
from collections.abc import Sequence
from typing import Any, Final, Literal
from urllib.parse import quote

from kvnode.cli.output import fail
from kvnode.client import KvnodeClient
from kvnode.common.net.documents.usage import QuotaJson
from kvnode.errors import BadRequest, Reason

Limits = dict[str, int]
"""The limits of one quota by their query parameters, ``keys`` and ``bytes``."""

FIELDS: Final[dict[str, Literal["MaxKeys", "MaxBytes"]]] = {"keys": "MaxKeys", "bytes": "MaxBytes"}
"""The JSON field of each limit."""
_SIZE: Final = re.compile(r"([0-9]{1,19}) ?(?:([kmgt])(i?))?b?")


def parse_size(text: str, where: str) -> int:
    """Parse a size such as ``500kB`` to bytes, or exit with a message that begins with ``where``."""
    match = _SIZE.fullmatch(text.lower())
    if match is None:
        fail(f"{where}: {text!r} is not a size, such as 4096, 500kB or 2GiB", code=2)
    unit: int = (1024 if match[3] else 1000) ** " kmgt".index(match[2] or " ")
    return int(match[1]) * unit


async def list_quotas(kv: KvnodeClient) -> list[QuotaJson]:
    """Return all quotas with their usage, as the API shows them."""
    return list(await _request(kv, "GET", "/quotas"))


def limits_by_prefix(quotas: list[QuotaJson]) -> dict[str, Limits]:
    """Return the limits in the result of ``list_quotas``."""
    return {
        quota["Prefix"]: {
            name: limit for name, field in FIELDS.items() if (limit := quota[field]) is not None
        }
        for quota in quotas
    }


async def write_quota(kv: KvnodeClient, prefix: str, limits: Limits) -> None:
    """Replace the quota of a prefix, or delete it if there are no limits."""
    path = "/quotas/" + quote(prefix.lstrip("/"), errors="surrogateescape")
    query = [(name, str(limit)) for name, limit in limits.items()]
    await _request(kv, "PUT" if limits else "DELETE", path, query)


async def _request(
    kv: KvnodeClient, method: str, path: str, query: Sequence[tuple[str, str]] = ()
) -> Any:
    try:
        return json.loads((await kv.requester.request(method, path, query, safe=True)).body)
    except BadRequest as error:
        fail(
            "quotas require a kvnode server" if error.reason == Reason.UNKNOWN_ROUTE else str(error)
        )
