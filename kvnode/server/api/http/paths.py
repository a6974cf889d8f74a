"""Decodes and normalizes request paths as Consul does.

Consul decodes a path before interpreting it, so ``%2F`` is a separator and ``%2e%2e`` is a parent
segment. A path that is not normalized is redirected, with 301 for GET and HEAD. Other methods get 307,
because most clients drop the method and the body after a 301.
"""

import posixpath
from html import escape
from typing import Final
from urllib.parse import quote_from_bytes

from kvnode.server.api.http.messages import HTML_TYPE, TEXT_TYPE, Response

_HEX = {f"{n:02x}".encode(): bytes([n]) for n in range(256)}
_PERCENT: Final = ord("%")
"""Searching bytes for an integer is several times faster than for a one-byte string."""
_SAFE = "/$&+,:;=@!*'()"
"""The characters that Go does not escape in a path, in addition to letters, digits and ``-_.~``."""

BAD_ESCAPE = Response(400, TEXT_TYPE, b"Bad request: invalid URL escape")
_REASON = b"X-Kvnode-Reason: %b\r\n"
"""Carries the explanation where Consul's response body has none."""
_UNPRINTABLE = b"the path contains a non-printable character, such as a no-break space or a newline"
_UNCLEAN = b"a path must not contain empty, . or .. segments"


def unquote(raw: bytes) -> bytes | None:
    """Decode ``%XX`` escapes. Return None if one is malformed, because Go rejects those."""
    pieces = raw.split(b"%")
    decoded = [pieces[0]]
    for piece in pieces[1:]:
        byte = _HEX.get(piece[:2].lower())
        if byte is None:
            return None
        decoded.append(byte + piece[2:])
    return b"".join(decoded)


def resolve(method: str, raw_path: bytes, raw_query: bytes) -> bytes | Response:
    """Return the decoded path, or the response that rejects or redirects it.

    Args:
        method: Selects between 301 and 307.
        raw_path: The path as received, starting with a slash.
        raw_query: The query string as received, which a redirect preserves.
    """
    path = raw_path
    if _PERCENT in raw_path:
        decoded = unquote(raw_path)
        if decoded is None:
            return BAD_ESCAPE
        path = decoded
    # Go's strings can hold any bytes, and an invalid UTF-8 byte counts as printable there.
    text = path.decode("utf-8", "replace")
    if not text.isprintable():
        return _with_reason(Response(400), _UNPRINTABLE, path)
    if "//" in text or "/." in text:
        clean = clean_path(path)
        if clean != path:
            return _with_reason(redirect(method, clean, raw_query), _UNCLEAN, path)
    return path


def _with_reason(response: Response, reason: bytes, path: bytes) -> Response:
    """Add the reason to a response: as the body under ``/kv/``, otherwise as a header next to Consul's
    body.
    """
    if not path.startswith(b"/kv/"):
        return Response(response.status, response.head + _REASON % reason, response.body)
    lines = [line for line in response.head.splitlines(keepends=True) if line not in HTML_TYPE]
    return Response(response.status, TEXT_TYPE + b"".join(lines), reason + b"\n")


def clean_path(path: bytes) -> bytes:
    """Remove empty, ``.`` and ``..`` segments but keep a trailing slash, as Go's ``ServeMux`` does."""
    clean = posixpath.normpath(path)
    if clean.startswith(b"//"):  # POSIX leaves exactly two leading slashes alone
        clean = clean[1:]
    # Go keeps a trailing slash, but not one that results from a dot segment.
    return clean + b"/" if path.endswith(b"/") and clean != b"/" else clean


def redirect(method: str, path: bytes, raw_query: bytes = b"") -> Response:
    """Redirect to ``path``, with the body that Go's server sends on GET."""
    reads = method in {"GET", "HEAD"}
    target = quote_from_bytes(path, safe=_SAFE)
    if raw_query:
        # Escape characters that are invalid in a URL or could end the header line.
        target += "?" + quote_from_bytes(raw_query, safe="%/?:@!$&'()*+,;=")
    head = b"Location: %b\r\n" % target.encode("ascii")
    if not reads:
        return Response(307, head)
    body = f'<a href="{escape(target, quote=True)}">Moved Permanently</a>.\n\n'
    return Response(301, HTML_TYPE + head, body.encode())
