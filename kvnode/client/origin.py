"""Determines whether a response comes from kvnode, Consul or a proxy.

A 404 means "no such key" only if it comes from kvnode or Consul, which both send an index with it. A
response from any other server becomes an error that names the address, never an HTML page or an empty
result. That error is an outage, because a proxy without backends responds in the same way.

kvnode marks every response with a header. Consul 1.8 marks only reads, and a proxy may remove headers, so an
unmarked response is foreign only if neither server would have sent it for that route.
"""

import html
import re
import unicodedata
from collections.abc import Mapping
from http import HTTPStatus
from urllib.parse import unquote

from yarl import URL

from kvnode.client.results import Answer
from kvnode.client.routes import Reply, display_url
from kvnode.common.net.error_texts import names_missing_object, reason_of_response
from kvnode.errors import Reason

_TITLE = re.compile(r"<(title|h1)[^>]*>(.*?)</\1", re.IGNORECASE | re.DOTALL)
_TEXT_BYTES_MAX = 2000
_ABOUT_THE_REQUEST = frozenset({401, 403, 407, 413, 414, 429, 431})
"""These statuses reject the caller or its request, and keep their meaning if a proxy sends them."""
_SERVER_REJECTIONS = frozenset({400, 405, 409, 410, 412, 422})
_CORE_ROUTES = {
    re.compile(route): re.compile(body, re.DOTALL)
    for route, body in {
        "kv/": rb"\[\s*[^\s\]]|true|false|-?\d+\s*$",
        "txn$": rb'\{.*"Results"',
        "session/(create|renew/)": rb'.*"ID"',
        "session/destroy/": rb"true",
        "session/(info/|node/|list)|health/(service|checks|node|state)/": rb"\[|null",
        "catalog/(service/|services|nodes)": rb"[\[{]",
        "agent/(service/register|service/deregister/|check/update/)": rb"$",
        "status/leader": rb'"',
        "acl/login": rb'\{.*"SecretID"',
    }.items()
}
"""The routes under ``/v1/`` that applications depend on and that every server has, with the beginning of a
successful response. An empty list of keys is not among those, because the servers send 404 instead."""


def is_core_route(url: URL) -> bool:
    """Whether a route is essential. Callers probe for other routes, which a gateway may block permanently."""
    return _expected_body(url) is not None


def is_foreign_error(url: URL, reply: Reply) -> bool:
    """Whether a response that is neither a success nor a 5xx error comes from another server."""
    status, headers, body = reply
    if status >= 500 or status in _ABOUT_THE_REQUEST or has_server_headers(headers):
        return False
    if _is_html(headers) or body.lstrip().startswith(b"<"):
        return True
    if status != 404:
        return status not in _SERVER_REJECTIONS
    if is_not_found(*reply) or reason_of_response(headers, body) == Reason.UNKNOWN_ROUTE:
        return False
    if url.path.endswith(
        "/v1/sensitive"
    ):  # taking a proxy's 404 for "no marks" would reveal values
        return True
    # Consul 1.8 sends no body for an unknown route, and Vary with the message about an unknown object.
    return is_core_route(url) or (bool(body) and headers.get("Vary") != "Accept-Encoding")


def is_foreign_success(url: URL, reply: Reply) -> bool:
    """Whether an apparent success comes from another server, such as a default backend's "OK"."""
    if has_server_headers(reply.headers) or not is_success(reply.status, reply.headers):
        return False
    expected = _expected_body(url)
    if expected is None or "raw" in url.query:
        return False
    return reply.status != 200 or not expected.match(reply.body.lstrip())


def has_server_headers(headers: Mapping[str, str]) -> bool:
    """Whether a response is marked as kvnode's or Consul's."""
    return "X-Kvnode-Node" in headers or any(
        name.lower().startswith(("x-kvnode-", "x-consul-")) for name in headers
    )


def _expected_body(url: URL) -> re.Pattern[bytes] | None:
    path = url.raw_path.partition("/v1/")[2]
    return next((body for route, body in _CORE_ROUTES.items() if route.match(path)), None)


def is_not_found(status: int, headers: Mapping[str, str], body: bytes) -> bool:
    """Whether kvnode or Consul reports that an object, as opposed to a route, does not exist."""
    if status != 404 or reason_of_response(headers, body) == Reason.UNKNOWN_ROUTE:
        return False
    is_from_server = "X-Consul-Index" in headers or "X-Kvnode-Node" in headers
    return is_from_server or names_missing_object(body)


def is_success(status: int, headers: Mapping[str, str]) -> bool:
    """Whether the request succeeded.

    An HTML page, such as a proxy's login form, is not a success, because no route that the client uses
    returns one.
    """
    return 200 <= status < 300 and not _is_html(headers)


def number_in(headers: Mapping[str, str], name: str) -> int:
    """Return the integer in a header, or 0 if it is missing or malformed."""
    text = headers.get(name, "")
    return int(text) if text.isascii() and text.isdigit() else 0


def with_metadata[T](value: T, headers: Mapping[str, str]) -> Answer[T]:
    """Return the result of a read with the metadata from the response's headers."""
    return Answer(
        value=value,
        index=number_in(headers, "X-Consul-Index"),
        known_leader=headers.get("X-Consul-KnownLeader") == "true",
        last_contact_ms=number_in(headers, "X-Consul-LastContact"),
        node=headers.get("X-Kvnode-Node", ""),
    )


def text_of(body: bytes) -> str:
    """Return the beginning of a response body as a string."""
    return body[:_TEXT_BYTES_MAX].decode(errors="replace").strip()


def explain(url: URL, status: int, headers: Mapping[str, str], body: bytes) -> str:
    """Return the message for an error response: the server's own, or one that names the likely cause."""
    text = text_of(body)
    reason = reason_of_response(headers, body)
    if reason == Reason.HTTPS_REQUIRED:
        return f"{text.removesuffix('.')}: use the address {url.with_scheme('https').origin()}"
    if status == 401 and headers.get("WWW-Authenticate", "").lower().startswith("basic"):
        return (
            f"{display_url(url)}: HTTP 401 Unauthorized: a proxy requires a valid user and password; pass "
            "user:password in KVNODE_HTTP_AUTH or CONSUL_HTTP_AUTH, or in Python as http_auth. The variables "
            "do not apply to a second cluster"
        )
    page = text[:1] == "<" or _is_html(headers)
    if (
        text
        and not page
        and (status != 404 or (has_server_headers(headers) and reason != Reason.UNKNOWN_ROUTE))
    ):
        return text
    where = display_url(url)
    if 300 <= status < 400:
        return f"{where} redirects to {headers.get('Location', 'elsewhere')}: use the final address"
    status_line = _status_line(status, text, page=page)
    if status == 404 or status < 300:
        return (
            f"{where}: the server is not kvnode or Consul, or does not have this route ({status_line}); "
            "check the address and its path"
        )
    unprintable = next((c for c in unquote(url.raw_path) if not c.isprintable()), "")
    if status == 400 and unprintable and not text:
        name = unicodedata.name(unprintable, "control character").lower()
        return f"the server rejects keys with a non-printable character: U+{ord(unprintable):04X}, {name}"
    return f"{where}: {status_line}"


def _is_html(headers: Mapping[str, str]) -> bool:
    return headers.get("Content-Type", "").startswith("text/html")


def _status_line(status: int, text: str, *, page: bool) -> str:
    """Return a status line such as ``HTTP 502 Bad Gateway``, with the body or page title if it adds
    detail.
    """
    phrase = HTTPStatus(status).phrase if status in set(HTTPStatus) else ""
    status_line = f"HTTP {status} {phrase}".strip()
    title = _TITLE.search(text) if page else None
    shown = " ".join(html.unescape(title[2]).split()) if title else "" if page else text
    return status_line if shown.lower() in status_line.lower() else f"{status_line}: {shown[:200]}"
