"""The ``Idempotency-Key`` header, which makes a write safe to retry after a lost response (RC-58).

The key is replicated together with a hash of the request, and the store retains the first result
(``store.commands.idempotency``). A retry with the same key gets that result from any node, even
after a leader change or a restart. A different request with the same key is rejected with 422.
"""

from collections.abc import Callable
from functools import partial
from hashlib import blake2b
from typing import Final

from kvnode.common.net.api_error import ApiError
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.idempotency import (
    FINGERPRINT_BYTES,
    IDEMPOTENCY_KEY_BYTES_MAX,
    Idempotent,
)

HEADER: Final = "Idempotency-Key"
RESULT_BYTES_MAX: Final = 16 * 1024
"""The largest result that is retained for retries. A transaction that reads many keys may exceed it."""


Stamp = Callable[["Command"], "Command"]
"""Wraps a command so that it is executed at most once."""


def make_stamp(
    key: str, method: str, path: bytes, raw_query: bytes, body: bytes, settings: HttpSettings
) -> Stamp:
    """Return the ``Stamp`` for a request with an idempotency key.

    Two requests are the same if their method, decoded path, query and body are equal. POST counts as
    PUT.

    Raises:
        ApiError: The key is empty, too long, or not printable ASCII.
    """
    stripped = key.strip(" \t")
    if (
        not stripped
        or len(stripped) > IDEMPOTENCY_KEY_BYTES_MAX
        or not (stripped.isascii() and stripped.isprintable())
    ):
        message = f"Invalid {HEADER}: expected 1 to {IDEMPOTENCY_KEY_BYTES_MAX} printable ASCII characters"
        raise ApiError(400, message)
    verb = b"PUT" if method == "POST" else method.encode()
    fingerprint = blake2b(digest_size=FINGERPRINT_BYTES)
    for part in (verb, path, raw_query, body):
        fingerprint.update(len(part).to_bytes(8, "big") + part)
    identity = stripped.encode(), fingerprint.digest()
    return partial(Idempotent, *identity, settings.idempotency_keys_max, RESULT_BYTES_MAX)
