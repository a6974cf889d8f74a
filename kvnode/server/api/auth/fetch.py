"""The HTTP client that auth methods use to reach identity providers."""

import asyncio
import json
import re
import ssl
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from http import HTTPStatus
from typing import Any, Final, NamedTuple
from urllib.parse import quote_plus, urlsplit

import aiohttp
import structlog

from kvnode.common import limits
from kvnode.common.tls.ssl_context import trusting_context
from kvnode.server.api.auth import proxy

_LOG: Final = structlog.get_logger("kvnode.auth")
TIMEOUT_S: Final = 5.0
"""The timeout of one request, including the download of the response."""
_SCHEME: Final = re.compile(r"(\s*\w+://)?")
_is_oauth_error: Final = re.compile(r"[a-z_]{1,64}").fullmatch
_CHALLENGE_PARAMETER: Final = re.compile(r'(error|error_description)="([^"]*)"')
_DESCRIPTION_CHARACTERS_MAX: Final = 512


class FetchError(Exception):
    """A provider gave no usable response. The message contains no part of the URL."""


class ErrorResponse(FetchError):
    """A provider responded with an error status."""

    def __init__(self, status: int, code: str = "", description: str = "") -> None:
        super().__init__(f"the response has status {status} {code}".rstrip())
        self.status = status
        self.code = code
        """The OAuth error, such as ``invalid_grant``, or empty."""
        self.description = description
        """The provider's explanation. It is only logged, because anonymous clients see the message."""


class Form(NamedTuple):
    """A URL-encoded request body, and the headers that authenticate it."""

    body: str
    headers: Mapping[str, str]
    secrets: tuple[str, ...] = ()
    """The credentials in the request, which a provider might quote in an error."""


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
    url: str, ca_pem: str, document: Any = None, bearer: str = "", *, uses_proxy: bool | None = None
) -> dict[str, Any]:
    """GET a JSON object, or POST ``document``, a ``Form`` or else JSON, and return the response's object.

    Certificates are always verified: against ``ca_pem``, or against the system's CAs if that is empty.
    Redirects are not followed. A failure is logged with the redacted URL. ``uses_proxy`` is the auth
    method's ``UseProxy``, or None if that does not apply to the request.

    Raises:
        FetchError: The request failed, or the response is not a JSON object within the size limit.
    """
    failure: FetchError
    description = ""
    try:
        proxy_url = proxy.proxy_for(url) if uses_proxy else None
        return _json_object(await _request(url, ca_pem, document, bearer, proxy_url))
    except ErrorResponse as error:
        failure = error
        secrets = document.secrets if isinstance(document, Form) else (bearer,)
        description = _without(secrets, error.description)
    except (FetchError, aiohttp.ClientError, OSError, ValueError) as error:
        reason = _reason(error)
        if (
            uses_proxy is not None
            and scheme_of(url)
            and isinstance(error, aiohttp.ClientError | OSError)
        ):
            reason += proxy.advice_for(url, uses_proxy=uses_proxy)
        failure = FetchError(reason)
    _LOG.warning(
        "auth_provider_request_failed",
        url=redacted(url),
        reason=str(failure),
        description=description,
    )
    raise failure


def _without(secrets: tuple[str, ...], description: str) -> str:
    """Return a provider's message as one short line without credentials."""
    for secret in filter(None, secrets):
        for encoded in (secret, quote_plus(secret, errors="replace")):
            description = description.replace(encoded, "<hidden>")
    start = description[:_DESCRIPTION_CHARACTERS_MAX]
    return "".join([each if each.isprintable() else " " for each in start])


async def _request(
    url: str, ca_pem: str, document: Any, bearer: str, proxy_url: str | None
) -> bytes:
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
        aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=tls)) as session,
        # Headers of the session would also go to the proxy, outside the TLS tunnel.
        session.request(
            method,
            url,
            data=form,
            json=document,
            headers=headers,
            proxy=proxy_url,
            allow_redirects=False,
        ) as response,
    ):
        if response.status in (HTTPStatus.OK, HTTPStatus.CREATED):
            return await _read(response)
        raise await _oauth_error(response) if form or bearer else ErrorResponse(response.status)


async def _read(response: aiohttp.ClientResponse) -> bytes:
    body = bytearray()
    async for chunk in response.content.iter_chunked(64 << 10):
        body += chunk
        limits.PROVIDER_RESPONSE.check(len(body))
    return bytes(body)


async def _oauth_error(response: aiohttp.ClientResponse) -> ErrorResponse:
    """Read the error in a response's body (RFC 6749 §5.2), or else in its challenge (RFC 6750 §3)."""
    fields = dict(_CHALLENGE_PARAMETER.findall(response.headers.get("WWW-Authenticate", "")))
    with suppress(FetchError, limits.LimitError):
        fields |= _json_object(await _read(response))
    code = fields.get("error")
    description = fields.get("error_description")
    return ErrorResponse(
        response.status,
        code if isinstance(code, str) and _is_oauth_error(code) else "",
        description if isinstance(description, str) else "",
    )


def _json_object(body: bytes) -> dict[str, Any]:
    try:
        document = json.loads(body)
    except ValueError, RecursionError:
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
        case aiohttp.ClientHttpProxyError():
            return f"the proxy responded with status {error.status}"
        case aiohttp.ClientProxyConnectionError():
            return "the proxy cannot be reached"
        case aiohttp.ClientConnectorError():
            return "the server cannot be reached"
        case ValueError():
            return "the URL or the credentials are malformed"
        case _:
            return f"the request failed ({type(error).__name__})"
