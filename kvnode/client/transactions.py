"""Builds transactions."""

import json
from base64 import b64encode
from collections.abc import Callable
from typing import Any, Self

from kvnode.client.routes import raw_value
from kvnode.errors import BadRequest


class Transaction[R]:
    """A builder for operations that are applied atomically.

    The methods can be chained. Operations run in order and see each other's effects. If the condition
    of one is not met, ``commit`` raises ``TransactionFailed`` and nothing is changed.
    """

    def __init__(self, send: Callable[[bytes], R]) -> None:
        """Create an empty transaction. ``commit`` passes the body for ``/v1/txn`` to ``send``."""
        self._send = send
        self._operations: list[dict[str, Any]] = []

    def put(self, key: str, value: bytes | str, *, flags: int = 0, cas: int | None = None) -> Self:
        """Store a value. With ``cas``, the key must have this ``modify_index``, or not exist if it is 0."""
        if cas is None:
            return self._add("set", key, value, Flags=flags)
        return self._add("cas", key, value, Flags=flags, Index=cas)

    def get(self, key: str) -> Self:
        """Add a key's pair to the results. The transaction fails if the key does not exist."""
        return self._add("get", key)

    def list(self, prefix: str) -> Self:
        """Add all pairs whose key begins with ``prefix`` to the results."""
        return self._add("get-tree", prefix)

    def delete(self, key: str, *, cas: int | None = None) -> Self:
        """Delete a key. With ``cas``, the key must have this ``modify_index``."""
        if cas is None:
            return self._add("delete", key)
        return self._add("delete-cas", key, Index=cas)

    def delete_tree(self, prefix: str) -> Self:
        """Delete every key that begins with ``prefix``."""
        return self._add("delete-tree", prefix)

    def acquire(self, key: str, value: bytes | str, session: str) -> Self:
        """Store a value and lock the key for a session. No other session may hold it."""
        return self._add("lock", key, value, Session=session)

    def release(self, key: str, value: bytes | str, session: str) -> Self:
        """Store a value and release the key; the session must hold it."""
        return self._add("unlock", key, value, Session=session)

    def check(self, key: str, modify_index: int) -> Self:
        """Require that a key has this ``modify_index``."""
        return self._add("check-index", key, Index=modify_index)

    def check_session(self, key: str, session: str) -> Self:
        """Require that a session holds a key. Pass ``lock.key`` and ``lock.session_id`` to fence a
        write.
        """
        return self._add("check-session", key, Session=session)

    def check_missing(self, key: str) -> Self:
        """Require that a key does not exist."""
        return self._add("check-not-exists", key)

    def commit(self) -> R:
        """Apply the operations, and return the pairs that they read or wrote, in order.

        The pairs of writes do not include their values.

        Raises:
            TransactionFailed: An operation failed. Nothing was changed.
        """
        return self._send(json.dumps(self._operations).encode())

    def _add(self, verb: str, key: str, value: bytes | str | None = None, **fields: Any) -> Self:
        try:
            key.encode()
        except UnicodeEncodeError:
            raise BadRequest(f"{key!r}: keys in a transaction must be valid UTF-8") from None
        operation = {"Verb": verb, "Key": key, **fields}
        if value is not None:
            operation["Value"] = b64encode(raw_value(value)).decode()
        self._operations.append({"KV": operation})
        return self
