"""Waits for the TLS handshake of an incoming or an outgoing connection."""

import asyncio

from kvnode.common.tls.transport import TlsTransport


async def finish_handshake(tls: TlsTransport, timeout_s: float) -> None:
    """Return once the application has the connection. After an error or a cancellation, it is closed.

    Raises:
        TimeoutError: The handshake took too long.
        OSError: The handshake failed, or the connection was lost.
    """
    try:
        async with asyncio.timeout(timeout_s):
            failure = await tls.outcome
    except TimeoutError, asyncio.CancelledError:
        tls.abort()
        raise
    if failure is not None:
        raise failure
