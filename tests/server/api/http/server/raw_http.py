"""Builds requests as bytes, and sends them over real sockets."""

import asyncio

from tests.support.http.wire import Response, read_response
from tests.support.server import HttpNode

HOST = b"Host: x\r\n"


def request(method: str, path: str, body: bytes | None = None, extra: bytes = b"") -> bytes:
    length = b"" if body is None else b"Content-Length: %d\r\n" % len(body)
    line = f"{method} {path} HTTP/1.1\r\n".encode()
    return line + HOST + length + extra + b"\r\n" + (body or b"")


STATUS = request("GET", "/v1/status/leader")


async def talk(node: HttpNode, data: bytes, responses: int = 1) -> list[Response]:
    reader, writer = await node.connect()
    writer.write(data)
    read = [await read_response(reader) for _ in range(responses)]
    writer.close()
    return read


async def until_closed(reader: asyncio.StreamReader) -> bytes:
    try:
        return await asyncio.wait_for(reader.read(), 5)
    except ConnectionResetError:
        return b""
