"""A raw HTTP client that sends exactly what a test specifies, without normalizing paths or adding
headers.
"""

import asyncio
import contextlib
import json
import ssl
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

from tests.support.waiting import until


@dataclass(frozen=True)
class Response:
    """A response as it was received."""

    status: int
    headers: dict[str, str]
    """The header names are in lower case."""
    body: bytes
    names: tuple[str, ...] = ()
    """The header names with their original capitalization."""

    @property
    def text(self) -> str:
        return self.body.decode()

    @property
    def json(self) -> Any:
        return json.loads(self.body)

    @property
    def index(self) -> int:
        return int(self.headers["x-consul-index"])

    @property
    def kvnode_index(self) -> int:
        """The value of ``X-Kvnode-Index``, which responses to writes have."""
        return int(self.headers["x-kvnode-index"])

    @property
    def outcome(self) -> tuple[int, bytes]:
        """The status and the body."""
        return self.status, self.body


async def read_response(reader: asyncio.StreamReader, *, head_only: bool = False) -> Response:
    """Read one response, skipping any 100 Continue."""
    while True:
        head = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1")
        status_line, *lines = head[:-4].split("\r\n")
        status = int(status_line.split(" ")[1])
        if status != 100:
            break
    pairs = [line.split(": ", 1) for line in lines]
    headers = {name.lower(): value for name, value in pairs}
    assert len(headers) == len(pairs), f"a header was sent twice: {pairs}"
    body = b""
    if not head_only and status not in {204, 304}:
        if headers.get("transfer-encoding") == "chunked":
            while size := int((await reader.readline()).strip(), 16):
                body += await reader.readexactly(size)
                await reader.readline()
            await reader.readline()
        else:
            body = await reader.readexactly(int(headers["content-length"]))
    return Response(status, headers, body, tuple(name for name, _ in pairs))


class Wire:
    """Sends requests to one node over a keep-alive connection, and reconnects if it was closed."""

    def __init__(self, host: str, port: int, tls: ssl.SSLContext | None = None) -> None:
        self.host = host
        self.port = port
        self._tls = tls
        self.dns_port = 0
        """The DNS port, if the target is a real Consul."""
        self.replica: Any = None
        """The in-process replica, if the target is an in-process server."""
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

        self._writers: list[asyncio.StreamWriter] = []

    async def connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Open a raw connection, which ``close`` also closes."""
        streams = await asyncio.open_connection(self.host, self.port, ssl=self._tls)
        self._writers.append(streams[1])
        return streams

    async def __call__(
        self,
        method: str,
        target: str | bytes,
        body: bytes | str = b"",
        headers: dict[str, str] | None = None,
    ) -> Response:
        raw = target if isinstance(target, bytes) else target.encode()
        content = body.encode() if isinstance(body, str) else body
        sent = {"Host": f"{self.host}:{self.port}", **(headers or {})}
        if content or method in {"PUT", "POST"}:
            sent.setdefault("Content-Length", str(len(content)))
        lines = "".join(f"{name}: {value}\r\n" for name, value in sent.items()).encode()
        message = b"%b %b HTTP/1.1\r\n%b\r\n%b" % (method.encode(), raw, lines, content)
        if self._streams is None:
            self._streams = await self.connect()
        reader, writer = self._streams
        writer.write(message)
        response = await read_response(reader, head_only=method == "HEAD")
        if response.headers.get("connection") == "close":
            writer.close()
            self._streams = None
        return response

    async def until(
        self,
        target: str,
        accepts: Callable[[Response], object] = lambda response: response.status == 200,
        headers: dict[str, str] | None = None,
    ) -> Response:
        """Repeat a GET request, and return the first response that ``accepts`` is true for."""
        response = None

        async def poll() -> Response | None:
            nonlocal response
            response = await self("GET", target, headers=headers)
            return response if accepts(response) else None

        return await until(poll, lambda: f"{target}, which last returned {response}")

    async def close(self) -> None:
        self._streams = None
        for writer in self._writers:
            writer.close()
            with contextlib.suppress(ConnectionError, ssl.SSLError):
                await writer.wait_closed()
        self._writers.clear()


class Kv:
    """Sends KV requests under the test's own prefix, so that tests can share a cluster."""

    def __init__(self, wire: Wire) -> None:
        self.wire = wire
        self.prefix = f"t{uuid.uuid4().hex[:12]}/"

    def path(self, key: str, query: str = "") -> str:
        return f"/v1/kv/{self.prefix}{quote(key, safe='/')}" + (f"?{query}" if query else "")

    async def get(self, key: str, query: str = "") -> Response:
        return await self.wire("GET", self.path(key, query))

    async def put(self, key: str, value: bytes | str = b"", query: str = "") -> Response:
        return await self.wire("PUT", self.path(key, query), value)

    async def delete(self, key: str, query: str = "") -> Response:
        return await self.wire("DELETE", self.path(key, query))

    async def entry(self, key: str) -> dict[str, Any]:
        response = await self.get(key)
        assert response.status == 200, response
        (entry,) = response.json
        return dict(entry)


class Sessions:
    """Sends session requests, and destroys the test's sessions afterwards."""

    def __init__(self, wire: Wire) -> None:
        self.wire = wire
        self.made: list[str] = []

    async def create(self, **members: Any) -> str:
        response = await self.wire("PUT", "/v1/session/create", json.dumps(members))
        assert response.status == 200, response
        assert list(response.json) == ["ID"]
        self.made.append(response.json["ID"])
        return self.made[-1]

    async def renew(self, session: str) -> Response:
        return await self.wire("PUT", f"/v1/session/renew/{session}")

    async def destroy(self, session: str) -> Response:
        return await self.wire("PUT", f"/v1/session/destroy/{session}")

    async def info(self, session: str, query: str = "") -> Response:
        return await self.wire("GET", f"/v1/session/info/{session}" + (query and f"?{query}"))

    async def lives(self, session: str) -> bool:
        response = await self.info(session)
        assert response.status == 200, response
        return response.json != []

    async def destroy_all(self) -> None:
        for session in self.made:
            await self.destroy(session)
