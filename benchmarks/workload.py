"""Generates the keys, values and raw HTTP requests of the benchmarks.

The module is deterministic and does no I/O, so every system and every run gets the same data.
"""

from __future__ import annotations

import base64
import hashlib
import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

VALUE_BYTES = 100
TAG_BYTES = 12
"""A multiple of three, so that the base64 of a value starts with the base64 of its tag."""
PREFIX = "bench/"
VARIANTS = "AB"
"""Passes over the keys alternate between these variants, so that no write repeats the stored value.

Consul and kvnode may treat such a write as a no-op.
"""


def key_name(number: int) -> str:
    """Return the 14-byte name of key ``number``, which ranges from 0 to 99,999,999."""
    assert 0 <= number < 10**8
    return f"{PREFIX}{number:08d}"


def key_order(count: int) -> list[int]:
    """Return a fixed pseudo-random permutation of ``range(count)``."""
    return sorted(range(count), key=lambda n: hashlib.blake2b(n.to_bytes(8, "big")).digest())


def make_tag(serial: int, variant: str) -> str:
    """Return the tag of measurement ``serial`` and a variant: 12 ASCII characters."""
    assert variant in VARIANTS
    tag = f"m{serial:09d}{variant}-"
    assert len(tag) == TAG_BYTES
    return tag


def value_for(key: str, tag: str) -> bytes:
    """Return the 100-byte value of ``key``: the tag, followed by characters that compress poorly."""
    filler = base64.b85encode(hashlib.shake_128(key.encode()).digest(VALUE_BYTES))
    value = tag.encode() + filler[: VALUE_BYTES - TAG_BYTES]
    assert len(value) == VALUE_BYTES
    return value


class Dialect(Protocol):
    """Builds writes, linearizable reads and list requests for one HTTP API."""

    put_proof: str
    """A string that appears only in the response to a successful write."""

    def put(self, key: str, value: bytes) -> bytes:
        """Return the bytes of the request that writes ``value``."""
        ...

    def get(self, key: str) -> bytes:
        """Return the bytes of a linearizable read of one key."""
        ...

    def listing(self) -> tuple[str, str, bytes]:
        """Return the method, path and body of a request that lists all keys under ``PREFIX``."""
        ...

    def parse_listing(self, body: bytes) -> dict[str, bytes]:
        """Return the values by key from a list response."""
        ...


def _http(method: str, path: str, body: bytes | None) -> bytes:
    """Return a complete HTTP/1.1 request, which uses keep-alive by default."""
    lines = [f"{method} {path} HTTP/1.1", "Host: localhost"]
    if body is not None:
        lines.append(f"Content-Length: {len(body)}")
    return "\r\n".join([*lines, "", ""]).encode() + (body or b"")


def _b64(raw: bytes) -> str:
    return base64.b64encode(raw).decode()


class ConsulDialect:
    """Consul's KV API, which kvnode also implements."""

    put_proof = "true"

    def __init__(self, reads: str = "?consistent") -> None:
        """Use ``reads`` as the query string of a GET. If it is empty, the default consistency mode
        applies.
        """
        self._reads = reads

    def put(self, key: str, value: bytes) -> bytes:
        return _http("PUT", f"/v1/kv/{key}", value)

    def get(self, key: str) -> bytes:
        return _http("GET", f"/v1/kv/{key}{self._reads}", None)

    def listing(self) -> tuple[str, str, bytes]:
        return "GET", f"/v1/kv/{PREFIX}?recurse&consistent", b""

    def parse_listing(self, body: bytes) -> dict[str, bytes]:
        return {row["Key"]: base64.b64decode(row["Value"] or "") for row in json.loads(body)}


class EtcdDialect:
    """etcd's v3 gRPC-JSON gateway. A range request is linearizable unless it sets ``serializable``."""

    put_proof = '"revision"'

    def put(self, key: str, value: bytes) -> bytes:
        return self._post("put", {"key": _b64(key.encode()), "value": _b64(value)})

    def get(self, key: str) -> bytes:
        return self._post("range", {"key": _b64(key.encode())})

    def listing(self) -> tuple[str, str, bytes]:
        end = PREFIX[:-1] + chr(ord(PREFIX[-1]) + 1)
        body = {"key": _b64(PREFIX.encode()), "range_end": _b64(end.encode())}
        return "POST", "/v3/kv/range", json.dumps(body).encode()

    def parse_listing(self, body: bytes) -> dict[str, bytes]:
        rows: list[Mapping[str, str]] = json.loads(body).get("kvs", [])
        return {
            base64.b64decode(row["key"]).decode(): base64.b64decode(row.get("value", ""))
            for row in rows
        }

    @staticmethod
    def _post(method: str, message: Mapping[str, str]) -> bytes:
        body = json.dumps(message, separators=(",", ":")).encode()
        return _http("POST", f"/v3/kv/{method}", body)


@dataclass(frozen=True, slots=True)
class Replay:
    """The requests of one measurement, which `replay.lua` sends in a loop."""

    requests: Sequence[bytes]
    proof: str
    """A string that every successful response contains."""

    def encode(self) -> bytes:
        """Return the input file of `replay.lua`, in which each request is preceded by its length and a
        newline.
        """
        return b"".join(b"%d\n%s" % (len(request), request) for request in self.requests)


def put_replay(dialect: Dialect, keys: int, serial: int) -> Replay:
    """Return two passes of writes over ``keys`` keys, tagged with ``serial``."""
    order = [key_name(number) for number in key_order(keys)]
    requests = [
        dialect.put(key, value_for(key, make_tag(serial, variant)))
        for variant in VARIANTS
        for key in order
    ]
    return Replay(requests, dialect.put_proof)


def get_replay(dialect: Dialect, keys: int, serial: int) -> Replay:
    """Return one pass of reads over keys that ``seed_requests(…, serial)`` has written."""
    requests = [dialect.get(key_name(number)) for number in key_order(keys)]
    return Replay(requests, _b64(make_tag(serial, VARIANTS[0]).encode()))


def seed_requests(dialect: Dialect, keys: int, serial: int) -> Iterator[bytes]:
    """Yield one write per key."""
    tag = make_tag(serial, VARIANTS[0])
    for number in range(keys):
        key = key_name(number)
        yield dialect.put(key, value_for(key, tag))


def count_written(rows: Mapping[str, bytes], serial: int) -> int:
    """Return the number of keys that hold exactly the value that measurement ``serial`` wrote to them."""
    tags = [make_tag(serial, variant) for variant in VARIANTS]
    return sum(
        1 for key, value in rows.items() if any(value == value_for(key, tag) for tag in tags)
    )


def least_written(acknowledged: int, keys: int, connections: int, threads: int) -> int:
    """Return the minimum number of keys that must have the tag after ``acknowledged`` writes.

    Each wrk thread writes the keys in order from its own offset, so its writes go to distinct keys
    until it wraps around. Threads can overlap, so only the busiest thread's writes count, and that is
    at least the average. Up to ``connections`` requests were still in flight when wrk stopped.
    """
    return max(0, min(acknowledged // threads, keys - connections))
