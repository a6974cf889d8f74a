"""Compresses large JSON responses under ``/v1`` for clients that accept gzip.

The read cache returns the same ``bytes`` object for as long as a response is unchanged, so the compressed
form is cached by the identity of that object. It therefore needs no invalidation and no ACLs of its own.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from typing import Final

from isal import isal_zlib

from kvnode.server.api.http.admission import AdmissionControl
from kvnode.server.api.http.messages import JSON_TYPE, VARY, Respond, Response

INLINE_BYTES_MAX: Final = 256 * 1024
"""A larger body is compressed in a thread, so that it does not stall the event loop."""
BODY_BYTES_MAX: Final = 32 * 1024 * 1024
"""A larger body is not compressed, because aiohttp's client may reject it as a decompression bomb."""
CACHE_BYTES_MAX: Final = 32 * 1024 * 1024
"""The limit on the uncompressed size of the cached bodies, and on that of the bodies waiting for a thread."""
CACHE_S: Final = 30.0
"""The cache is emptied at this interval, because it keeps outdated bodies alive."""

_ENCODING: Final = b"Content-Encoding: gzip\r\n"


def accepts_gzip(accept_encoding: str) -> bool:
    """Return whether the header names gzip with a weight above 0 (RFC 9110 §12.5.3)."""
    for coding in accept_encoding.lower().replace(" ", "").split(","):
        name, _, weight = coding.partition(";q=")
        if name == "gzip":
            return not weight or bool(weight.strip("0."))
    return False


def _gzip(body: bytes) -> bytes:
    return isal_zlib.compress(body, 1, 16 + isal_zlib.MAX_WBITS)


class Compressor:
    """Compresses the responses of one server. Concurrent responses with the same body share the work."""

    def __init__(self, admission_control: AdmissionControl) -> None:
        self._admission_control = admission_control
        self._cache: OrderedDict[int, tuple[bytes, bytes]] = OrderedDict()
        """Each body and its compressed form. Holding the body prevents the reuse of its ID."""
        self._cached_bytes = 0
        self._waiting: dict[int, list[Callable[[bytes], None]]] = {}
        self._waiting_bytes = 0

    def compress(self, response: Response, respond: Respond) -> None:
        """Pass the response to ``respond``, now or later. It is unchanged if compression does not apply."""
        body, head = response.body, response.head
        if len(body) > BODY_BYTES_MAX or not head.startswith(VARY) or JSON_TYPE not in head:
            respond(response)
            return

        def finish(packed: bytes) -> None:
            is_smaller = len(packed) < len(body)
            respond(Response(response.status, head + _ENCODING, packed) if is_smaller else response)

        if (cached := self._cache.get(id(body))) is not None:
            self._cache.move_to_end(id(body))
            finish(cached[1])
        elif len(body) <= INLINE_BYTES_MAX:
            finish(self._store(body, _gzip(body)))
        elif id(body) in self._waiting:
            self._waiting[id(body)].append(finish)
        elif self._waiting_bytes + len(body) > CACHE_BYTES_MAX:
            respond(response)
        else:
            self._waiting[id(body)] = [finish]
            self._count_waiting(len(body))
            future = asyncio.get_running_loop().run_in_executor(None, _gzip, body)
            future.add_done_callback(partial(self._compressed, body))

    def _count_waiting(self, size: int) -> None:
        self._waiting_bytes += size
        self._admission_control.response_bytes += size

    def _compressed(self, body: bytes, future: asyncio.Future[bytes]) -> None:
        self._count_waiting(-len(body))
        has_failed = future.cancelled() or future.exception() is not None
        packed = body if has_failed else self._store(body, future.result())
        for finish in self._waiting.pop(id(body)):
            future.get_loop().call_soon(finish, packed)

    def _store(self, body: bytes, packed: bytes) -> bytes:
        if not self._cache:
            asyncio.get_running_loop().call_later(CACHE_S, self._clear)
        self._cache[id(body)] = (body, packed)
        self._cached_bytes += len(body)
        while self._cached_bytes > CACHE_BYTES_MAX:
            self._cached_bytes -= len(self._cache.popitem(last=False)[1][0])
        return packed

    def _clear(self) -> None:
        self._cache.clear()
        self._cached_bytes = 0
