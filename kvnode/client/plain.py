"""Sends requests with only the standard library, each on a new connection.

It is for short-lived programs that send a few requests, and would spend most of their time importing
aiohttp.
"""

from __future__ import annotations

import asyncio
import socket
from asyncio import StreamReader, StreamWriter
from collections.abc import AsyncGenerator
from ssl import SSLContext
from typing import Final

from multidict import CIMultiDict
from yarl import URL

from kvnode import __version__
from kvnode.client.failures import not_connected
from kvnode.client.routes import Outgoing, Reply
from kvnode.errors import PeerUnreachable, RemoteProtocolError, Timeout
from kvnode.net.keepalive import enable_keepalive

_HEAD_BYTES_MAX: Final = 1 << 20


class PlainSender:
    """Sends requests under asyncio, and closes the connection after each."""

    def __init__(
        self, ssl: SSLContext | bool, server_name: str | None, connect_timeout_s: float, token: str
    ) -> None:
        """Store the connection settings, which mean the same as in ``Connections`` and ``open_pool``."""
        self._ssl = ssl
        self._server_name = server_name
        self._connect_timeout_s = connect_timeout_s
        self._token = token

    async def send(self, request: Outgoing, timeout_s: float) -> Reply:
        """Send a request once, and return the response regardless of its status."""
        where = str(request.url.origin())
        writer = None
        try:
            async with asyncio.timeout(timeout_s):
                reader, writer = await self._connect(request.url, where)
                writer.write(serialize(request, self._token))
                return await _read(reader)
        except TimeoutError as error:
            if writer is None:
                raise Timeout(f"{where}: not connected in time", took_effect="no") from error
            raise Timeout(f"{where}: no response in time", took_effect="unknown") from error
        except (OSError, EOFError) as error:
            why = "the server closed it" if isinstance(error, EOFError) else error
            raise PeerUnreachable(
                f"{where}: the connection broke: {why}", took_effect="unknown"
            ) from error
        except (ValueError, asyncio.LimitOverrunError) as error:
            raise RemoteProtocolError(f"{where}: invalid HTTP response: {error}") from error
        finally:
            if writer is not None:
                writer.transport.abort()  # the response was read completely, or is no longer needed

    async def _connect(self, url: URL, where: str) -> tuple[StreamReader, StreamWriter]:
        """Try each of the host's addresses."""
        assert url.host is not None, "base_url requires a host"
        loop = asyncio.get_running_loop()
        failure = PeerUnreachable(f"{where}: the host name has no address", took_effect="no")
        try:
            found = await loop.getaddrinfo(url.host, url.port, type=socket.SOCK_STREAM)
        except (OSError, ValueError) as error:  # UnicodeError for an invalid host name
            raise not_connected(error, where) from error
        for family, kind, protocol, _, address in found:
            sock = socket.socket(family, kind, protocol)
            try:
                sock.setblocking(False)
                enable_keepalive(sock)
                async with asyncio.timeout(self._connect_timeout_s):
                    await loop.sock_connect(sock, address)
                return await self._opened(sock, url)
            except TimeoutError:
                sock.close()
                failure = PeerUnreachable(f"{where}: cannot connect in time", took_effect="no")
            except OSError as error:
                sock.close()
                failure = not_connected(error, where)
            except BaseException:
                sock.close()
                raise
        raise failure

    async def _opened(self, sock: socket.socket, url: URL) -> tuple[StreamReader, StreamWriter]:
        if url.scheme != "https":
            return await asyncio.open_connection(sock=sock, limit=_HEAD_BYTES_MAX)
        name = self._server_name or (url.host or "").rstrip(".")
        return await asyncio.open_connection(
            sock=sock, limit=_HEAD_BYTES_MAX, ssl=self._ssl, server_hostname=name
        )


def serialize(request: Outgoing, token: str, *, keep_alive: bool = False) -> bytes:
    """Return the bytes of an HTTP/1.1 request."""
    method, url, body, headers = request
    if not method.replace("-", "").isalpha():
        raise ValueError(f"{method!r} is not an HTTP method")
    body = bytes(body or b"")
    lines = {
        "Host": url.host_port_subcomponent or "",
        "User-Agent": f"kvnode/{__version__}",
        "Accept": "*/*",
        "Connection": "keep-alive" if keep_alive else "close",
        **headers,
    }
    if token:
        lines["X-Consul-Token"] = token
    if body or method != "GET":
        lines.setdefault("Content-Length", str(len(body)))
    text = "".join(f"{name}: {value}\r\n" for name, value in lines.items())
    return f"{method} {url.raw_path_qs} HTTP/1.1\r\n{text}\r\n".encode() + body


async def _read(reader: StreamReader) -> Reply:
    """Read one response.

    Raises:
        EOFError: The response is incomplete.
        ValueError: The response is not valid HTTP.
    """
    first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode(errors="replace").split("\r\n")
    version, _, rest = first.partition(" ")
    if not version.startswith("HTTP/1."):
        raise ValueError(repr(first[:100]))
    status = int(rest[:3])
    headers: CIMultiDict[str] = CIMultiDict()
    for line in lines[:-2]:
        name, _, value = line.partition(":")
        headers.add(name.strip(), value.strip())
    if headers.get("Transfer-Encoding", "").lower() == "chunked":
        body = b"".join([piece async for piece in _chunks(reader)])
    elif "Content-Length" in headers:
        body = await reader.readexactly(int(headers["Content-Length"]))
    else:
        body = await reader.read() if status not in (204, 304) else b""
    return Reply(status, headers, body)


async def _chunks(reader: StreamReader) -> AsyncGenerator[bytes, None]:
    while size := int((await reader.readuntil(b"\n")).partition(b";")[0], 16):
        yield (await reader.readexactly(size + 2))[:-2]
