"""Resolves host names within the caller's timeout, which ``getaddrinfo`` itself would ignore."""

from __future__ import annotations

import asyncio
import ipaddress
import socket
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from yarl import URL

from kvnode.client import runtime
from kvnode.client.background import ThreadJob

Addresses = Sequence[tuple[Any, ...]]


async def resolve(url: URL, kind: int = socket.SOCK_STREAM) -> Addresses:
    """Return the result of ``getaddrinfo`` for a URL's host and port, or raise its error."""
    lookup = partial(socket.getaddrinfo, url.raw_host, url.port, type=kind)
    with suppress(ValueError):
        ipaddress.ip_address(url.raw_host or "")
        return lookup()
    if not runtime.is_blocking():
        return await asyncio.to_thread(lookup)
    results: list[Addresses | Exception] = []

    async def look_up() -> None:
        try:
            results.append(lookup())
        except Exception as error:  # noqa: BLE001 - raised below
            results.append(error)

    try:
        ThreadJob(look_up)
    except RuntimeError:  # locks are released at interpreter exit, when no thread can start
        return lookup()
    await runtime.poll(lambda: bool(results))
    if isinstance(result := results.pop(), Exception):
        raise result
    return result
