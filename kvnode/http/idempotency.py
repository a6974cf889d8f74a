"""``Idempotency-Key``: a write that may be sent again, whatever became of its answer (RC-58).

The key travels into the log with a hash of the request, and the first result is kept there
(``store.commands.idempotency``); whoever sends the same request with the same key gets that result, from
any node, also after a change of leader or a restart. Another request with the same key is refused with 422.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from hashlib import blake2b
from typing import Final

from kvnode.http.context import HttpSettings
from kvnode.net.api_error import Refusal
from kvnode.store.commands.base import Command
from kvnode.store.commands.idempotency import (
    FINGERPRINT_BYTES,
    IDEMPOTENCY_KEY_BYTES_MAX,
    Idempotent,
)

HEADER: Final = "Idempotency-Key"
RESULT_BYTES_MAX: Final = 16 * 1024
"""A larger result of a write, as of a transaction that reads much, is not kept."""


Stamp = Callable[["Command"], "Command"]
"""Wraps a command, so that it is executed once."""


def make(
    key: str, method: str, path: bytes, raw_query: bytes, body: bytes, settings: HttpSettings
) -> Stamp:
    """Return the stamp of a request with a key.

    The path is decoded; POST is PUT. Two requests are the same if path, query and body are.

    Raises:
        Refusal: It is no such key.
    """
    given = key.strip(" \t")
    if (
        not given
        or len(given) > IDEMPOTENCY_KEY_BYTES_MAX
        or not (given.isascii() and given.isprintable())
    ):
        message = f"Invalid {HEADER}: 1 to {IDEMPOTENCY_KEY_BYTES_MAX} printable ASCII characters"
        raise Refusal(400, message)
    verb = b"PUT" if method == "POST" else method.encode()
    whole = blake2b(digest_size=FINGERPRINT_BYTES)
    for part in (verb, path, raw_query, body):
        whole.update(len(part).to_bytes(8, "big") + part)
    return partial(_once, given.encode(), whole.digest(), settings.idempotency_keys_max)


def _once(key: bytes, fingerprint: bytes, keys_max: int, command: Command) -> Command:
    return Idempotent(key, fingerprint, keys_max, RESULT_BYTES_MAX, command)
