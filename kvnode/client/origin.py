"""Recognizes who answered: kvnode, Consul, or a proxy in between.

A 404 is "no such key" only when kvnode or Consul says so: both send the index with it. What anybody else
answers becomes an error that names the address, never a page of HTML and never an empty result.
"""

from __future__ import annotations

import html
import re
import unicodedata
from collections.abc import Mapping
from http import HTTPStatus
from urllib.parse import unquote

from yarl import URL

from kvnode.client.routes import shown

_TITLE = re.compile(r"<(title|h1)[^>]*>(.*?)</\1", re.IGNORECASE | re.DOTALL)
_TEXT_BYTES_MAX = 2000
_WANTS_TLS = "Client sent an HTTP request to an HTTPS server."
"""What servers written in Go say, and kvnode with them."""


def is_nothing_there(status: int, headers: Mapping[str, str], body: bytes) -> bool:
    """Whether kvnode or Consul says that there is no such key or session."""
    return status == 404 and ("X-Consul-Index" in headers or body.startswith(b"Session id "))


def is_denied_list(headers: Mapping[str, str]) -> bool:
    """Whether a list is empty because the token may read no key under the prefix."""
    return "X-Kvnode-Denied" in headers


def is_consuls(headers: Mapping[str, str]) -> bool:
    """Whether Consul itself answered a read: it ignores parameters that only kvnode has."""
    return "X-Consul-Index" in headers and "X-Kvnode-Node" not in headers


def is_success(status: int, headers: Mapping[str, str]) -> bool:
    """Whether the request was carried out.

    A page for people, such as the one to log in at, comes from somebody else: no route that is asked here
    has one.
    """
    return 200 <= status < 300 and not _is_page(headers)


def number_in(headers: Mapping[str, str], name: str) -> int:
    """Return a header's number; 0 when there is none."""
    text = headers.get(name, "")
    return int(text) if text.isascii() and text.isdigit() else 0


def text_of(body: bytes) -> str:
    """Return what an answer says, as far as it is worth reading."""
    return body[:_TEXT_BYTES_MAX].decode(errors="replace").strip()


def explain(url: URL, status: int, headers: Mapping[str, str], body: bytes) -> str:
    """Return a refusal as a sentence: the server's own, or one that names the cause."""
    text = text_of(body)
    if text == _WANTS_TLS:
        return f"{text[:-1]}: write its address as {url.with_scheme('https').origin()}"
    page = text[:1] == "<" or _is_page(headers)
    ours = any(name.lower().startswith(("x-kvnode-", "x-consul-")) for name in headers)
    if text and not page and (status != 404 or (ours and not text.startswith("Invalid URL path"))):
        return text
    where = shown(url)
    if 300 <= status < 400:
        return f"{where} redirects to {headers.get('Location', 'elsewhere')}: give the address that answers"
    said = _said(status, text, page=page)
    if status == 404 or status < 300:
        return (
            f"{where}: no kvnode or Consul that knows this route answers there ({said}); check the address "
            "and its path"
        )
    odd = next((c for c in unquote(url.raw_path) if not c.isprintable()), "")
    if status == 400 and odd and not text:
        name = unicodedata.name(odd, "control character").lower()
        return f"the server takes no key with a character that is not printable: U+{ord(odd):04X}, {name}"
    return f"{where}: {said}"


def _is_page(headers: Mapping[str, str]) -> bool:
    return headers.get("Content-Type", "").startswith("text/html")


def _said(status: int, text: str, *, page: bool) -> str:
    """``HTTP 502 Bad Gateway``, and the title of a page if that says more."""
    phrase = HTTPStatus(status).phrase if status in set(HTTPStatus) else ""
    said = f"HTTP {status} {phrase}".strip()
    title = _TITLE.search(text) if page else None
    shown = " ".join(html.unescape(title[2]).split()) if title else "" if page else text
    return said if not shown or shown.lower() in said.lower() else f"{said}: {shown[:200]}"
