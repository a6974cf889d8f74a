"""Reads, writes and deletes keys for all three front ends: ``commands/``, ``fast_start/`` and ``consul/``.

The full client is slow to import, so it is used only for what a ``FastRequest`` cannot do.
"""

import json
import re
from base64 import b64decode
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote

from kvnode.cli.fast_start.request import ConnectionOptions, Failure, FastRequest, FastResponse
from kvnode.errors import BadRequest, KvnodeError, RemoteProtocolError

if TYPE_CHECKING:
    from kvnode.cli.connection import ClusterAccess
    from kvnode.client import KvnodeClient, KVPair

Query = Mapping[str, str | int | None]
"""Query parameters. True gives a parameter without a value; None and False are omitted."""

PLAIN_KEY: Final = re.compile(r"(?:(?!\.{1,2}(?:/|$))[A-Za-z0-9_.~-]+(?:/|$))+")
"""Keys that need no escaping in a URL path."""


class KeyApi:
    """The operations on keys.

    Args:
        connect: Returns the connection for the full client.
        target: Where a ``FastRequest`` goes, or None to always use the full client.
    """

    def __init__(
        self, connect: Callable[[], ClusterAccess], target: ConnectionOptions | None = None
    ) -> None:
        self._connect, self._target = connect, target

    @cached_property
    def cluster(self) -> ClusterAccess:
        """The connection for the full client."""
        return self._connect()

    def request(
        self, method: str, path: str, query: Query, body: bytes | None = None, feature: str = ""
    ) -> FastResponse:
        """Return a successful response, or the 404 of a missing key.

        ``path`` is already encoded. A ``feature`` requires kvnode, because Consul would ignore it.
        """
        pairs = [
            (name, "" if value is True else str(value))
            for name, value in query.items()
            if value is not None and value is not False
        ]
        is_plain = all(value == quote(value, errors="replace") for _, value in pairs)
        if self._target and is_plain and (not feature or _is_kvnode(self._target)):
            return send(FastRequest(self._target, method, path, pairs, body))

        async def with_client(kv: KvnodeClient) -> FastResponse:
            if feature:
                await kv.requester.require_kvnode(feature)
            is_read = method == "GET"
            reply = await kv.requester.request(
                method, path, pairs, body=body, safe=is_read, once=not is_read, allow_missing=is_read
            )  # fmt: skip
            return FastResponse(*reply)

        return self.cluster.call(with_client)

    def items(self, key: str, query: Query) -> bytes:
        """Return the JSON array of the entries or names that a read of a key or prefix selects."""
        response = self.request("GET", _path(key), query)
        return response.body if response.status == 200 else b"[]"

    def get(self, key: str, *, stale: bool, ttl: bool = True) -> KVPair | None:
        """Return a key's pair, or None if it does not exist."""
        from kvnode.client.results import parse_pairs

        return next(iter(parse_pairs(self.items(key, {"stale": stale, "ttl": ttl}))), None)

    def value(self, key: str, *, stale: bool) -> bytes | None:
        """Like ``get``, but return only the value, which avoids importing the result types."""
        with suppress(LookupError, TypeError, ValueError):
            if (found := self.items(key, {"stale": stale})) == b"[]":
                return None
            return b64decode(json.loads(found)[0]["Value"] or "")
        pair = self.get(key, stale=stale, ttl=False)  # reports what is wrong with the response
        return None if pair is None else pair.value

    def exists(self, key: str) -> bool | None:
        """Return whether a key exists, or None if it cannot be read."""
        with suppress(BadRequest):
            if PLAIN_KEY.fullmatch(key):
                return self.items(key, {}) != b"[]"
            from kvnode.cli.keys.deletion import matching_keys

            return bool(key and self.cluster.call(lambda kv: matching_keys(kv, key, recurse=False)))
        return None

    def count(self, prefix: str) -> int | None:
        """Return the number of readable keys with a prefix, or None if they cannot be listed."""
        if self._target and PLAIN_KEY.fullmatch(prefix):
            query = [("keys", ""), ("count", "")]
            counted = FastRequest(self._target, "GET", _path(prefix), query).send()
            if not isinstance(counted, Failure) and counted.status == 200:
                with suppress(ValueError):  # Consul lists the keys instead
                    return int(counted.body)
        from kvnode.cli.keys.deletion import count_keys

        return self.cluster.call(lambda kv: count_keys(kv, prefix))

    def neighbor(self, prefix: str) -> str:
        """List the names that a prefix selects, and return a message if it seems to lack its slash."""
        if prefix[-1:] in ("", "/"):
            return ""
        from kvnode.client.planning.prefixes import NEIGHBORS_MAX, describe_neighbor

        # A token may be allowed to write keys but not to list them. The write reports any other problem.
        with suppress(BadRequest, ValueError, TypeError):
            listed = self.items(prefix, {"keys": True, "separator": "/", "limit": NEIGHBORS_MAX})
            return describe_neighbor(prefix, [str(name) for name in json.loads(listed)])
        return ""

    def put(
        self, key: str, value: bytes, ttl_s: float | None = None, **query: str | int | None
    ) -> bool:
        """Store a value. Return False if a condition in ``query``, such as ``cas``, does not hold."""
        if not key:
            raise BadRequest("Missing key name")
        if ttl_s is not None:
            query["ttl"] = f"{round(ttl_s * 1000)}ms"
        feature = "" if ttl_s is None else "a key TTL"
        return _is_applied(self.request("PUT", _path(key), query, value, feature))

    def delete(self, key: str, *, cas: int | None = None) -> bool:
        """Delete a key. Return False if the compare-and-set fails."""
        if PLAIN_KEY.fullmatch(key):
            return _is_applied(self.request("DELETE", _path(key), {"cas": cas}))
        from kvnode.cli.keys.deletion import delete_key

        return self.cluster.call(lambda kv: delete_key(kv, key, cas))

    def delete_tree(self, prefix: str) -> int:
        """Delete a prefix. Return the index of the write, or 0 if the server reports none."""
        from kvnode.cli.progress import progress

        with progress("deleting"):
            if PLAIN_KEY.fullmatch(prefix):
                response = self.request("DELETE", _path(prefix), {"recurse": True})
                _is_applied(response)  # raises if the response is from another kind of server
                return int(response.headers.get("X-Kvnode-Index") or 0)
            from kvnode.cli.keys.deletion import delete_tree

            return self.cluster.call(lambda kv: delete_tree(kv, prefix))

    def undo_if_logged(self, index: int, prefix: str) -> str:
        """Return the command that undoes a write, or an empty string. Warn if it cannot be undone."""
        from kvnode.cli.keys.undo_hint import common_folder, undo_of, undoable
        from kvnode.cli.progress import progress

        # The write has succeeded, so this must not fail the command.
        with suppress(KvnodeError, ValueError), progress("checking the history"):
            if index and undoable([self._log_page(index, common_folder([prefix]))]):
                return undo_of([index], prefix)
        return ""

    def _log_page(self, index: int, folder: str) -> dict[str, Any]:
        """Return the page of ``/log/`` that covers one index, or an empty object if there is none."""
        query = [("since", str(index - 1)), ("after", str(index + 1)), ("limit", "1")]
        if self._target and (not folder or PLAIN_KEY.fullmatch(folder)):
            response = FastRequest(self._target, "GET", f"/log/{folder}", query).send()
            page = None if isinstance(response, Failure) else json.loads(response.body)
            return page if isinstance(page, dict) else {}
        from kvnode.client.network.optional_routes import read_optional
        from kvnode.client.routes import kv_path

        return self.cluster.call(
            lambda kv: read_optional(kv.requester, kv_path(folder, "/log/"), query)
        )


def send(request: FastRequest) -> FastResponse:
    """Return a successful response, or the 404 of a missing key. The full client handles any failure."""
    response = request.send()
    if isinstance(response, FastResponse) and request.is_expected_response(response):
        return response
    from kvnode.cli.fast_start.fallback import continue_with_client

    return continue_with_client(request, response)


def _path(key: str) -> str:
    if not key or PLAIN_KEY.fullmatch(key):
        return f"/v1/kv/{key}"
    from kvnode.client.routes import kv_path

    return kv_path(key)


def _is_kvnode(target: ConnectionOptions) -> bool:
    response = FastRequest(target, "GET", "/v1/status/leader").send()
    return not isinstance(response, Failure) and "X-Kvnode-Node" in response.headers


def _is_applied(response: FastResponse) -> bool:
    if response.body.strip() not in (b"true", b"false"):
        raise RemoteProtocolError(f"expected true or false, got {response.body[:200]!r}")
    return response.body.strip() == b"true"
