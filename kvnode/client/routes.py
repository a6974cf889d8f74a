"""Builds the URLs, query parameters and bodies of requests."""

import json
import re
from base64 import b64decode
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Literal, NamedTuple
from urllib.parse import quote, unquote_to_bytes, urlencode

from yarl import URL

from kvnode.client.durations import Duration, seconds
from kvnode.client.environment import split_addresses
from kvnode.common.text.decoding import trim
from kvnode.errors import BadRequest

Consistency = Literal["default", "consistent", "stale"]
Query = Sequence[tuple[str, str]]

DEFAULT_WAIT_S = 300.0
"""The server's wait time for a blocking query without ``wait``."""
_ROUTE_SUFFIX = re.compile(r"/(v1|ui)(/.*)?$")
"""A path after the base address, present when the user copied the URL of the web UI or of a route."""
_BASE64_PREFIX = b"\0base64:"
"""Marks a key in ``X-Kvnode-Next-After`` that is in base64, because percent-encoding was too long."""
_NORMALIZED_SEGMENT = re.compile(r"//|/\.\.?(/|$)")


class Outgoing(NamedTuple):
    """An HTTP request, ready to be sent."""

    method: str
    url: URL
    body: bytes | None
    headers: Mapping[str, str]


class Reply(NamedTuple):
    """An HTTP response."""

    status: int
    headers: Mapping[str, str]
    body: bytes

    @property
    def items(self) -> bytes:
        """The JSON array in the body, or ``[]`` if the status is not 200, as for a missing key."""
        return self.body if self.status == 200 else b"[]"

    @property
    def text(self) -> str:
        """The body, decoded as UTF-8."""
        return self.body.decode()

    def json(self) -> Any:
        """Return the body, parsed as JSON."""
        return json.loads(self.body)


def next_after(reply: Reply) -> str | None:
    """Return the ``after`` of the next page, or None after the last one."""
    shown = reply.headers.get("X-Kvnode-Next-After")
    if shown is None:
        return None
    name = unquote_to_bytes(shown)
    if name.startswith(_BASE64_PREFIX):
        name = b64decode(name[len(_BASE64_PREFIX) :])
    return name.decode(errors="surrogateescape")


def raw_value(value: bytes | str) -> bytes:
    """Return the bytes to store for a value. A string is encoded as UTF-8.

    Raises:
        TypeError: The value has another type, which the HTTP client might serialize in its own way.
    """
    if isinstance(value, str):
        return value.encode()
    if not isinstance(value, (bytes, bytearray, memoryview, type(None))):
        raise TypeError(f"a value must be bytes or str, not {type(value).__name__}; see put_json")
    return value


def base_url(address: str) -> URL:
    """Parse ``host:port`` or ``http://host:port/path``, as in ``CONSUL_HTTP_ADDR``.

    Surrounding whitespace and quotes are removed. A path is kept, because a proxy may serve the API
    under it.

    Raises:
        BadRequest: The address is malformed.
    """
    text = trim(address)
    try:
        url = URL(text if "://" in text else f"http://{text}")
    except ValueError:
        raise _malformed(address) from None  # the cause may quote a part of the password
    if url.scheme not in ("http", "https") or not url.host or re.search(r"\s", url.host):
        raise _malformed(address)
    return url.with_path(_ROUTE_SUFFIX.sub("", url.raw_path.rstrip("/")), encoded=True)


def _malformed(address: str) -> BadRequest:
    _, at, host = address.rpartition("@")
    advice = "; percent-encode special characters in its password" if at else ""
    return BadRequest(f"{at + host!r}: not an address such as http://localhost:8500{advice}")


def address_list(listed: str) -> list[str]:
    """Split a string with several addresses. A comma in the password or path of a single one stays."""
    parts = split_addresses(trim(listed))
    with suppress(BadRequest):
        url = base_url(listed)
        if listed.count("://") <= 1 and "," not in (url.host or "") and ":" not in url.path:
            return [listed]
    is_list = "," in listed or all(":" in part for part in parts)
    return parts if parts and is_list else [listed]


def route_url(base: URL, path: str, query: Query = ()) -> URL:
    """Return the URL of a route. ``path`` is already encoded; non-UTF-8 bytes in ``query`` are
    preserved.
    """
    url = base.with_path(base.raw_path.rstrip("/") + path, encoded=True)
    if not query:
        return url
    return URL(f"{url}?{urlencode(query, errors='surrogateescape', safe='/:')}", encoded=True)


def display_url(url: URL) -> str:
    """Return a URL for messages, without its credentials, query and trailing slash."""
    return str(url.with_query(None).with_user(None)).rstrip("/")


def kv_path(key: str, route: str = "/v1/kv/") -> str:
    """Return the percent-encoded path of a key or prefix under a route.

    Raises:
        BadRequest: Servers and proxies would normalize the path to a different key.
    """
    if key.startswith("/"):
        raise BadRequest(f"Invalid key. Key must not begin with a '/': {key}")
    if _NORMALIZED_SEGMENT.search("/" + key):
        raise BadRequest(
            f"{key!r} cannot be used in a URL: it has an empty segment, . or .. between its "
            "slashes, which servers remove from a path"
        )
    return route + quote(key, safe="/", errors="surrogateescape")


def require_key(key: str) -> str:
    """Return the key after checking that it is not empty.

    Raises:
        BadRequest: The key is empty.
    """
    if not key:
        raise BadRequest("Missing key name")
    return key


def make_query(
    consistency: Consistency = "default", /, **given: str | int | None
) -> list[tuple[str, str]]:
    """Build query parameters. True gives a parameter without a value; None and False are omitted."""
    query: list[tuple[str, str]] = [] if consistency == "default" else [(consistency, "")]
    for name, value in given.items():
        if value is True:
            query.append((name, ""))
        elif value is not None and value is not False:
            query.append((name, str(value)))
    return query


def milliseconds(duration: Duration | None, name: str = "duration") -> str | None:
    """Format a duration for a query parameter. An error calls it ``name``."""
    return None if duration is None else f"{round(seconds(name, duration) * 1000)}ms"


def blocking_query(index: int | None, wait_s: Duration) -> tuple[list[tuple[str, str]], float]:
    """Return the parameters of a read that blocks if ``index`` is given, and its maximum wait time."""
    if index is None:
        return [], 0.0
    wait_s = seconds("wait_s", wait_s or 0)
    return make_query(index=index, wait=milliseconds(wait_s or None)), wait_s or DEFAULT_WAIT_S


def path_segment(name: str, what: str) -> str:
    """Percent-encode a name or an ID for use in a path.

    Raises:
        BadRequest: The name is empty or consists of dots, so the path would be that of another route.
    """
    if name in ("", ".", ".."):
        raise BadRequest(f"{name!r} is not a valid {what}")
    return quote(name, safe="", errors="surrogateescape")


def string_list(strings: str | Sequence[str]) -> list[str]:
    """Return a list of strings. A single string is one item, not a sequence of characters."""
    return [strings] if isinstance(strings, str) else list(strings)
