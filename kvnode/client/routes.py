"""What is sent and received: URLs from addresses as people write them, and from keys; values; answers."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Literal, NamedTuple
from urllib.parse import quote, urlencode

from yarl import URL

from kvnode.errors import BadRequest
from kvnode.text.decoding import trim

Consistency = Literal["default", "consistent", "stale"]
Query = Sequence[tuple[str, str]]

_WITHIN = re.compile(r"/(v1|ui)(/.*)?$")
"""Paths after the base address when somebody copied the address of a page or a route."""
_CLEANED = re.compile(r"//|/\.\.?(/|$)")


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
        """The body where a list is expected; an empty list if there is no such key."""
        return self.body if self.status == 200 else b"[]"


def raw_value(value: bytes | str) -> bytes:
    """Return the bytes that are stored for a value; for text its UTF-8.

    Raises:
        TypeError: It is something else, which the HTTP client might send in some form of its own.
    """
    if isinstance(value, str):
        return value.encode()
    if not isinstance(value, (bytes, bytearray, memoryview, type(None))):
        raise TypeError(f"a value is bytes or str, not {type(value).__name__}; see json.dumps")
    return value


def base_url(address: str) -> URL:
    """Parse ``host:port`` or ``http://host:port/path``, as in ``CONSUL_HTTP_ADDR``.

    Surrounding spaces, line ends and quotes are removed. A path is kept: a proxy may serve the API below it.

    Raises:
        BadRequest: It is malformed.
    """
    text = trim(address)
    try:
        url = URL(text if "://" in text else f"http://{text}")
    except ValueError as error:
        raise BadRequest(f"{address!r}: not an address") from error
    if url.scheme not in ("http", "https") or not url.host or re.search(r"\s", url.host):
        raise BadRequest(f"{address!r}: not an address such as http://localhost:8500")
    return url.with_path(_WITHIN.sub("", url.raw_path.rstrip("/")), encoded=True)


def route_url(base: URL, path: str, query: Query = ()) -> URL:
    """Return a route's URL below an address; ``path`` is encoded, bytes of ``query`` survive."""
    url = base.with_path(base.raw_path.rstrip("/") + path, encoded=True)
    if not query:
        return url
    return URL(f"{url}?{urlencode(query, errors='surrogateescape', safe='/:')}", encoded=True)


def shown(url: URL) -> str:
    """Return an address for people: without a password, a query and a last slash."""
    return str(url.with_query(None).with_user(None)).rstrip("/")


def kv_path(key: str) -> str:
    """Return the encoded path of a key, or of a prefix.

    Raises:
        BadRequest: No path can name it: servers and proxies would take another key instead.
    """
    if key.startswith("/"):
        raise BadRequest(f"Invalid key. Key must not begin with a '/': {key}")
    if _CLEANED.search("/" + key):
        raise BadRequest(
            f"{key!r} cannot be asked for: it has an empty part, . or .. between its slashes, and "
            "servers clean those out of a path"
        )
    return "/v1/kv/" + quote(key, safe="/", errors="surrogateescape")


def named(key: str) -> str:
    """Return a key that is not empty.

    Raises:
        BadRequest: It is.
    """
    if not key:
        raise BadRequest("Missing key name")
    return key


def make_query(
    consistency: Consistency = "default", /, **given: str | int | None
) -> list[tuple[str, str]]:
    """Return a route's parameters: a switch that is on has no value; None and what is off are left out."""
    query: list[tuple[str, str]] = [] if consistency == "default" else [(consistency, "")]
    for name, value in given.items():
        if value is True:
            query.append((name, ""))
        elif value is not None and value is not False:
            query.append((name, str(value)))
    return query


def milliseconds(seconds: float | None) -> str | None:
    """Return a duration as a parameter."""
    return None if seconds is None else f"{round(seconds * 1000)}ms"
