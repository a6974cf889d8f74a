"""Sends each of many requests exactly once, over a fixed number of keep-alive connections.

wrk cannot do this, because it repeats its requests for a fixed duration.
"""

import asyncio
import re
import ssl
from collections.abc import Iterable, Iterator

from benchmarks.processes import HarnessError


async def _work(
    port: int, requests: Iterator[bytes], proof: bytes, tls: ssl.SSLContext | None
) -> int:
    """Send requests from the shared iterator sequentially, and return how many succeeded."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=tls)
    done = 0
    try:
        for request in requests:
            writer.write(request)
            head = await reader.readuntil(b"\r\n\r\n")
            status = head.split(b" ", 2)[1]
            body = await read_body(reader, head)
            if status != b"200" or proof not in body:
                raise HarnessError(f"unexpected response: {status!r} {body[:200]!r}")
            done += 1
    finally:
        writer.close()
    return done


async def read_body(reader: asyncio.StreamReader, head: bytes) -> bytes:
    """Read the body that follows ``head``. Go's servers send bodies of more than 2 KiB in chunks."""
    if length := re.search(rb"(?i)\r\ncontent-length: *(\d+)", head):
        return await reader.readexactly(int(length[1]))
    if b"\r\ntransfer-encoding: chunked" not in head.lower():
        raise HarnessError(f"response has no length: {head!r}")
    body = b""
    while size := int(await reader.readline(), 16):
        body += (await reader.readexactly(size + 2))[:size]
    await reader.readline()
    return body


def verify_contains(proof: str, body: bytes) -> None:
    """Raise `HarnessError` unless a response's body contains one of the lines of ``proof``."""
    if not any(line in body for line in proof.encode().splitlines()):
        raise HarnessError(f"unexpected response: {body[:200]!r}")


async def _load(
    port: int,
    requests: Iterable[bytes],
    proof: str,
    connections: int,
    timeout_s: float,
    tls: ssl.SSLContext | None = None,
) -> int:
    shared = iter(requests)
    async with asyncio.timeout(timeout_s):
        return sum(
            await asyncio.gather(
                *(_work(port, shared, proof.encode(), tls) for _ in range(connections))
            )
        )


def load(
    port: int,
    requests: Iterable[bytes],
    proof: str,
    *,
    connections: int = 32,
    timeout_s: float,
    tls: ssl.SSLContext | None = None,
) -> int:
    """Send every request once to ``127.0.0.1:port`` and return the number of requests.

    Args:
        port: The HTTP port.
        requests: Complete HTTP requests. They are consumed lazily.
        proof: A string that every response body must contain.
        connections: The maximum number of concurrent requests.
        timeout_s: The time limit for all requests together.
        tls: The context for HTTPS, or None for plain HTTP.

    Raises:
        HarnessError: On an unexpected response or a timeout. Some writes may have been applied.
    """
    try:
        return asyncio.run(_load(port, requests, proof, connections, timeout_s, tls))
    except TimeoutError as error:
        raise HarnessError(f"loading did not finish within {timeout_s:.0f} s") from error
    except (OSError, asyncio.IncompleteReadError) as error:
        raise HarnessError(f"connection failed during loading: {error}") from error
