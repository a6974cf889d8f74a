"""The HTTP client that auth methods use to reach identity providers."""

from __future__ import annotations

import asyncio
import json
import re
import ssl
from collections.abc import Mapping
from functools import lru_cache
from http import HTTPStatus
from typing import Any, Final, NamedTuple
from urllib.parse import urlsplit

import aiohttp
import structlog

from kvnode import limits
from kvnode.tls.ssl_context import trusting_context

_LOG: Final = structlog.get_logger("kvnode.auth")
TIMEOUT_S: Final = 5.0
"""The timeout of one request, including the download of the response."""
_SCHEME: Final = re.compile(r"(\s*\w+://)?")
_OAUTH_ERROR: Final = re.compile(rb'"error"\s*:\s*"([a-z_]{1,64})"')


class FetchError(Exception):
    """A provider gave no usable response. The message contains no part of the URL."""

    def __init__(self, reason: str, code: str = "") -> None:
        super().__init__(reason)
        self.code = code
        """The OAuth error in the response to a ``Form``, such as ``invalid_grant``."""


class Form(NamedTuple):
    """A URL-encoded request body, and the headers that authenticate it."""

    body: str
    headers: Mapping[str, str]


def redacted(url: str) -> str:
    """Return a URL, even a malformed one, without the parts that may hold credentials."""
    rest = _SCHEME.sub("", url, count=1)
    scheme = url.removesuffix(rest)
    location, *query = re.split("[?#]", rest, maxsplit=1)
    if query and "@" in query[0]:  # either the password or the query has an unescaped character
        return f"{scheme}<hidden>"
    _, at, location = location.rpartition("@")
    return scheme + ("<hidden>@" if at else "") + location + ("?<hidden>" if query else "")


def scheme_of(url: str) -> str:
    """Return ``http`` or ``https``, in lower case, or "" if the string is not such a URL."""
    try:
        parts = urlsplit(url.strip())
        is_valid = parts.scheme in ("http", "https") and parts.hostname and parts.port != 0
    except ValueError:
        return ""
    return parts.scheme if is_valid else ""


@lru_cache(maxsize=16)
def tls_context(ca_pem: str) -> ssl.SSLContext:
    """Return a context that trusts only the given CA certificates.

    Raises:
        ValueError: The text contains no certificate.
    """
    try:
        return trusting_context(ca_text=ca_pem)
    except (ssl.SSLError, TypeError) as error:  # TypeError: the text is not ASCII
        raise ValueError(f"error parsing the CA certificate: {error}") from error


async def fetch_json(
    url: str, ca_pem: str, document: Any = None, bearer: str = ""
) -> dict[str, Any]:
    """GET a JSON object, or POST ``document``, a ``Form`` or else JSON, and return the response's object.

    Certificates are always verified: against ``ca_pem``, or against the system's CAs if that is empty.
    Redirects are not followed. A failure is logged with the redacted URL.

    Raises:
        FetchError: The request failed, or the response is not a JSON object within the size limit.
    """
    try:
        return _json_object(await _request(url, ca_pem, document, bearer))
    except (FetchError, aiohttp.ClientError, OSError, ValueError) as error:
        reason, code = _reason(error), error.code if isinstance(error, FetchError) else ""
    _LOG.warning("auth_provider_request_failed", url=redacted(url), reason=reason)
    raise FetchError(reason, code)


async def _request(url: str, ca_pem: str, document: Any, bearer: str) -> bytes:
    tls: ssl.SSLContext | bool = True
    if ca_pem:
        tls = tls_context(ca_pem)
    elif scheme_of(url) != "http":
        tls = await asyncio.to_thread(trusting_context)  # loading the system's CAs is slow
    headers = {"Authorization": f"Bearer {bearer}"} if bearer else {}
    method = "GET" if document is None else "POST"
    form = None
    if isinstance(document, Form):
        headers |= {**document.headers, "Content-Type": "application/x-www-form-urlencoded"}
        form, document = document.body, None
    async with (
        asyncio.timeout(TIMEOUT_S),
        aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=tls), headers=headers) as session,
        session.request(method, url, data=form, json=document, allow_redirects=False) as response,
    ):
        if response.status not in (HTTPStatus.OK, HTTPStatus.CREATED):
            found = _OAUTH_ERROR.search(await response.content.read(4096)) if form else None
            code = found[1].decode() if found else ""
            raise FetchError(f"the response has status {response.status} {code}".rstrip(), code)
        body = bytearray()
        async for chunk in response.content.iter_chunked(64 << 10):
            body += chunk
            limits.PROVIDER_RESPONSE.check(len(body))
    return bytes(body)


def _json_object(body: bytes) -> dict[str, Any]:
    try:
        document = json.loads(body)
    except (ValueError, RecursionError):
        document = None
    if isinstance(document, dict):
        return document
    raise FetchError("the response is not a JSON object")


def _reason(error: Exception) -> str:
    """Describe a failure without aiohttp's message, which may quote the URL and its password."""
    match error:
        case FetchError() | limits.LimitError():
            return str(error)
        case aiohttp.ClientConnectorCertificateError():
            return "the server's TLS certificate is not trusted or is for another host"
        case aiohttp.ClientSSLError():
            return "the TLS handshake failed"
        case TimeoutError():
            return f"there was no complete response within {TIMEOUT_S:g} s"
        case aiohttp.ClientConnectorError():
            return "the server cannot be reached"
        case ValueError():
            return "the URL or the credentials are malformed"
        case _:
            return f"the request failed ({type(error).__name__})"
