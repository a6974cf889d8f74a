"""Overloads a server from many loopback addresses, which wrk cannot do."""

import asyncio
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from ipaddress import IPv4Address
from itertools import cycle
from typing import cast
from urllib.parse import urlsplit

_FIRST_ADDRESS = IPv4Address("127.1.0.1")
_LENGTH = re.compile(rb"(?i)\r\ncontent-length: *(\d+)")


class _Client(asyncio.Protocol):
    """A connection that sends its next request as soon as it has a response."""

    def __init__(self, requests: Iterator[bytes], on_success: Callable[[], None]) -> None:
        self._requests = requests
        self._on_success = on_success
        self._received = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    def send(self) -> None:
        self.transport.write(next(self._requests))

    def data_received(self, data: bytes) -> None:
        self._received += data
        head, is_complete, body = self._received.partition(b"\r\n\r\n")
        length = _LENGTH.search(head)
        if is_complete and len(body) >= (int(length[1]) if length else 0):
            self._received = b""
            if head.startswith(b"HTTP/1.1 200"):
                self._on_success()
            self.send()


async def flood_from_many(
    url: str,
    requests: Iterable[bytes],
    *,
    connections: int,
    shared_address: str,
    seconds: float,
    on_start: Callable[[], None],
) -> tuple[float, float]:
    """Overload a server. Half of the connections share an address, and the others have one each.

    Return the responses with status 200 per second, and the fraction of them that the shared address got.
    """
    loop, server, endless = asyncio.get_running_loop(), urlsplit(url), cycle(requests)
    successes = Counter[str]()
    clients: list[_Client] = []
    try:
        for number in range(connections):
            address = shared_address if number % 2 else str(_FIRST_ADDRESS + number)
            create = partial(_Client, endless, partial(successes.update, [address]))
            _, client = await loop.create_connection(
                create, server.hostname or "", server.port or 0, local_addr=(address, 0)
            )
            clients.append(client)
        for client in clients:
            client.send()
        on_start()
        await asyncio.sleep(seconds)
    finally:
        for client in clients:
            client.transport.abort()
    return successes.total() / seconds, successes[shared_address] / max(1, successes.total())
