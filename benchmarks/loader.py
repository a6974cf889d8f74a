"""Sends each of many requests exactly once, over a fixed number of keep-alive connections.

wrk cannot do this, because it repeats its requests for a fixed duration.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator

from benchmarks.processes import HarnessError


async def _work(host: str, port: int, requests: Iterator[bytes], proof: bytes) -> int:
    """Send requests from the shared iterator sequentially, and return how many succeeded."""
    reader, writer = await asyncio.open_connection(host, port)
    done = 0
    try:
        for request in requests:
            writer.write(request)
            head = await reader.readuntil(b"\r\n\r\n")
            status = head.split(b" ", 2)[1]
            body = await reader.readexactly(_content_length(head))
            if status != b"200" or proof not in body:
                raise HarnessError(f"unexpected response: {status!r} {body[:200]!r}")
            done += 1
    finally:
        writer.close()
    return done


def _content_length(head: bytes) -> int:
    """Return the length of the body that follows ``head``.

    Raises:
        HarnessError: There is no Content-Length header. None of the systems sends a chunked response to
            a write.
    """
    for line in head.split(b"\r\n")[1:]:
        name, _, value = line.partition(b":")
        if name.strip().lower() == b"content-length":
            return int(value)
    raise HarnessError(f"response has no Content-Length: {head!r}")


async def _load(
    port: int, requests: Iterable[bytes], proof: str, connections: int, timeout_s: float
) -> int:
    shared = iter(requests)
    async with asyncio.timeout(timeout_s):
        return sum(
            await asyncio.gather(
                *(_work("127.0.0.1", port, shared, proof.encode()) for _ in range(connections))
            )
        )


def load(
    port: int, requests: Iterable[bytes], proof: str, *, connections: int = 32, timeout_s: float
) -> int:
    """Send every request once to ``127.0.0.1:port`` and return the number of requests.

    Args:
        port: The HTTP port.
        requests: Complete HTTP requests. They are consumed lazily.
        proof: A string that every response body must contain.
        connections: The maximum number of concurrent requests.
        timeout_s: The time limit for all requests together.

    Raises:
        HarnessError: On an unexpected response or a timeout. Some writes may have been applied.
    """
    try:
        return asyncio.run(_load(port, requests, proof, connections, timeout_s))
    except TimeoutError as error:
        raise HarnessError(f"loading did not finish within {timeout_s:.0f} s") from error
    except (OSError, asyncio.IncompleteReadError) as error:
        raise HarnessError(f"connection failed during loading: {error}") from error
