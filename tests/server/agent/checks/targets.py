"""Checks, and a server for them to probe."""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.encoding.catalog import Check, CheckDefinition
from tests.support.replicas import ObservedReplica

NODE = "kvnode-0"
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
FAILED = b"HTTP/1.1 500 X\r\nContent-Length: 0\r\n\r\n"


def check(kind: str, target: str, **fields: Any) -> Check:
    definition = CheckDefinition(**{kind: target}, interval_ns=1, **fields)
    return Check(NODE, "c", "c", type=kind, definition=definition, is_local=True)


def write(replica: ObservedReplica, command: Command) -> None:
    replica.write(command, lambda _result, _error: None)


def status(replica: ObservedReplica, check_id: str = "c") -> str:
    stored = replica.store.catalog().check(NODE, check_id)
    return stored.status if stored is not None else ""


class Target:
    """A server that sends a preset response on each connection, and records the request heads."""

    def __init__(self) -> None:
        self.response = OK
        self.responses: Iterator[bytes] = iter(())
        """Responses that are sent before the default one."""
        self.rest = b""
        """Sent after the response, in a separate write."""
        self.hangs = False
        """Whether the connection stays open until the client closes it."""
        self.requests: list[bytes] = []
        self.port = 0

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}/"

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            with suppress(asyncio.IncompleteReadError, OSError):
                self.requests.append(await reader.readuntil(b"\r\n\r\n"))
                writer.write(next(self.responses, self.response))
                if self.rest:
                    await asyncio.sleep(0.02)
                    writer.write(self.rest)
                await writer.drain()
                if self.hangs:
                    await reader.read()
        finally:
            writer.close()
