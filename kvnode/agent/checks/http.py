"""HTTP probes. They follow the behavior of Consul's client where aiohttp's defaults differ."""

from __future__ import annotations

import asyncio
import re
import socket
import zlib
from base64 import b64encode
from contextlib import suppress
from string import punctuation
from typing import Final
from urllib.parse import quote, unquote_to_bytes, urlsplit

import aiohttp
from aiohttp.abc import AbstractResolver, ResolveResult
from yarl import URL

from kvnode.agent.checks.dialer import Dialer, attempt_timeout_s
from kvnode.agent.checks.results import ProbeResult
from kvnode.catalog.definitions import OUTPUT_MAX
from kvnode.net.addresses import Address, is_ip
from kvnode.store.encoding.catalog import CRITICAL, PASSING, WARNING, CheckDefinition

BODY_BYTES_MAX: Final = 1024 * 1024
"""Reading stops after this much of a response body, before or after decompression."""
HEADER_BYTES_MAX: Final = 128 * 1024
HEADERS_MAX: Final = 256
_DEFAULT_HEADERS: Final = {
    "User-Agent": "Consul Health Check",
    "Accept": "text/plain, text/*, */*",
}
_PASSWORD: Final = re.compile(r"^([^/?#]*//[^/?#:]*:)[^/?#]*@")


def describe(definition: CheckDefinition) -> str:
    """Return the start of a check's output. It hides the URL's password, because outputs are public."""
    url = _PASSWORD.sub(r"\1***@", definition.http)
    return f"HTTP {(definition.method or 'GET').upper()} {url}"


class HttpProber:
    """Sends the requests of all HTTP checks."""

    def __init__(self, dialer: Dialer) -> None:
        self._dialer = dialer
        self._session: aiohttp.ClientSession | None = None

    async def close(self) -> None:
        """Release the HTTP client."""
        if self._session is not None:
            await self._session.close()

    async def probe(self, definition: CheckDefinition, deadline: asyncio.Timeout) -> ProbeResult:
        """Send a check's request. The status code decides the result, even if the body is incomplete.

        Args:
            definition: The check.
            deadline: The caller's timeout. It is taken over once the status code has arrived.

        Raises:
            OSError, ValueError: There was no valid response.
        """
        url, credentials = _parse_url(definition.http)
        headers = [(name, value) for name, values in definition.header for value in values]
        given = {name.lower() for name, _ in headers}
        defaults = dict(_DEFAULT_HEADERS)
        if credentials:
            defaults["Authorization"] = f"Basic {b64encode(credentials).decode()}"
        if accepts_gzip := given.isdisjoint(("accept-encoding", "range")):
            defaults["Accept-Encoding"] = "gzip"
        headers += [header for header in defaults.items() if header[0].lower() not in given]
        connect_s = None if is_ip(url.host or "") else attempt_timeout_s(definition)
        try:
            async with self._client().request(
                definition.method or "GET",
                url,
                headers=headers,
                data=definition.body.encode() or None,
                ssl=await self._dialer.tls_context(definition),  # a redirect may lead to HTTPS
                server_hostname=definition.tls_server_name or None,
                allow_redirects=not definition.disable_redirects,
                max_redirects=10,
                timeout=aiohttp.ClientTimeout(sock_connect=connect_s),
            ) as response:
                until = deadline.when()
                if not deadline.expired():
                    deadline.reschedule(None)
                is_gzip = response.headers.get("Content-Encoding", "").lower() == "gzip"
                body = await _read_tail(response, until, decompress=accepts_gzip and is_gzip)
        except aiohttp.TooManyRedirects as error:
            raise OSError("stopped after 10 redirects") from error
        except aiohttp.ClientError as error:
            raise OSError(str(error) or type(error).__name__) from error
        status = PASSING if 200 <= response.status < 300 else CRITICAL
        reason = f"{response.status} {response.reason or ''}".strip()
        output = f"{describe(definition)}: {reason} Output: {body.decode('utf-8', 'replace')}"
        return ProbeResult(WARNING if response.status == 429 else status, output)

    def _client(self) -> aiohttp.ClientSession:
        if self._session is None:
            self._session = aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(
                    force_close=True,  # accepting a connection is part of the check
                    limit=0,
                    resolver=_Resolver(self._dialer),
                    use_dns_cache=False,
                    happy_eyeballs_delay=None,  # a probe may use only one file descriptor
                ),
                cookie_jar=aiohttp.DummyCookieJar(),  # the checks of all tenants share this session
                skip_auto_headers=("Content-Type", "Accept-Encoding"),
                auto_decompress=False,
                requote_redirect_url=False,
                max_line_size=HEADER_BYTES_MAX,
                max_field_size=HEADER_BYTES_MAX,
                max_headers=HEADERS_MAX,
            )
        return self._session


def _parse_url(text: str) -> tuple[URL, bytes]:
    """Split a URL from its ``user:password``. The path and the query are sent without normalization."""
    parts = urlsplit(text)
    user_info, _, host = parts.netloc.rpartition("@")
    if parts.scheme not in ("http", "https") or not host:
        raise ValueError("the URL must start with http:// or https:// and a host")
    origin = URL(f"{parts.scheme}://{'localhost' if host.startswith(':') else ''}{host}")
    target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    if user_info and ":" not in user_info:
        user_info += ":"
    url = URL(f"{origin}{quote(target, punctuation)}", encoded=True)
    return url, unquote_to_bytes(user_info)


async def _read_tail(
    response: aiohttp.ClientResponse, until: float | None, *, decompress: bool
) -> bytes:
    """Return the last ``OUTPUT_MAX`` bytes of the part of a body that arrives in time."""
    inflater = zlib.decompressobj(16 + zlib.MAX_WBITS) if decompress else None
    tail, remaining = b"", BODY_BYTES_MAX
    with suppress(OSError, aiohttp.ClientError, zlib.error):
        async with asyncio.timeout_at(until):
            while remaining > 0 and (received := await response.content.readany()):
                data = inflater.decompress(received, remaining) if inflater else received
                remaining -= max(len(received), len(data))
                tail = (tail + data)[-OUTPUT_MAX:]
    return tail


class _Resolver(AbstractResolver):
    """Lets aiohttp resolve names through the dialer."""

    def __init__(self, dialer: Dialer) -> None:
        self._dialer = dialer

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        return [
            ResolveResult(
                hostname=host,
                host=address.host,
                port=port,
                family=socket.AF_INET6 if ":" in address.host else socket.AF_INET,
                proto=0,
                flags=socket.AI_NUMERICHOST,
            )
            for address in await self._dialer.resolve(Address(host, port))
        ]

    async def close(self) -> None:
        """Do nothing, because the dialer holds no resources."""
