"""The data and the requests of the comparison. They are deterministic, so all systems get the same."""

import json
from base64 import b64encode
from collections.abc import Callable, Iterator
from random import Random
from typing import NamedTuple

KEYS = 10_000
HISTORY_WRITES = 110_000
"""Enough to fill kvnode's history. From then on, every write also pays for evicting a revision."""
CONNECTIONS = {"health-500": 4, "filter-500": 4, "list-10000": 4, "http-1.0": 16}
CONNECTIONS |= {"watchers": 2000, "save": 1, "put-100k": 8}
"""The loads that do not use 32 connections."""
FOLDER_KEYS = 50
SERVICES = 20
INSTANCES = 10
BIG_INSTANCES = 500
"""The size of the service `big`, whose checks change."""
VALUE_BYTES = 100
PREFIX = "app/data/"
MARKER = b"value-"
"""The start of every value. Its length is a multiple of three, so it is also recognizable in base64."""
ACL_RULES = """
key_prefix "app/" { policy = "write" }
service_prefix "" { policy = "write" }
node_prefix "" { policy = "write" }
session_prefix "" { policy = "write" }
"""

_NOISE = Random(0).randbytes(1 << 20)
_STRIDE = 7919
"""A prime, so that its multiples visit all keys, in a scattered order."""


def b64(raw: bytes) -> str:
    return b64encode(raw).decode()


def key(number: int) -> str:
    """Return the key of request ``number``. Any `KEYS` consecutive numbers cover all keys."""
    folder, name = divmod(number * _STRIDE % KEYS, FOLDER_KEYS)
    return f"{PREFIX}{folder:03}/{name:02}"


def tag(serial: int) -> bytes:
    """Return the start of the values that round ``serial`` writes."""
    return b"%b%06d" % (MARKER, serial)


def value(number: int, serial: int, size: int = VALUE_BYTES) -> bytes:
    """Return a unique value that compresses poorly. Writing the stored value again could be a no-op."""
    head = b"%b%08d" % (tag(serial), number)
    start = number * (size + 1) % (len(_NOISE) - size)
    return head + _NOISE[start : start + size - len(head)]


class Request(NamedTuple):
    """An HTTP request. ``{session}`` in the path stands for the ID of the cluster's session."""

    method: str
    path: str
    body: bytes = b""
    headers: str = ""
    version: str = "1.1"

    def encode(self, token: str = "", session: str = "") -> bytes:
        head = f"{self.method} {self.path.replace('{session}', session)} HTTP/{self.version}\r\n"
        head += f"Host: localhost\r\nUser-Agent: Go-http-client/1.1\r\n{self.headers}"
        if token:
            head += f"X-Consul-Token: {token}\r\n"
        if self.method != "GET":
            head += f"Content-Length: {len(self.body)}\r\n"
        return f"{head}\r\n".encode() + self.body


class Load(NamedTuple):
    """A kind of request in Consul's API."""

    title: str
    request: Callable[[int, int], Request]
    """Builds a request from its number and the serial number of the round."""
    proof: str
    """A string that only the body of a successful response contains. A mix has one line for each kind."""
    distinct: int = KEYS
    """Number of requests before they repeat. Writes make two passes over their keys, so that a repeated
    request still changes the value.
    """
    to_follower: bool = False


def _get(query: str) -> Callable[[int, int], Request]:
    return lambda n, _: Request("GET", f"/v1/kv/{key(n)}{query}")


def _list(query: str) -> Callable[[int, int], Request]:
    return lambda n, _: Request("GET", f"/v1/kv/{key(n)[:-2]}{query}")


def _fixed(method: str, path: str) -> Callable[[int, int], Request]:
    return lambda *_: Request(method, path)


def _traced(n: int, serial: int) -> Request:
    header = f"traceparent: 00-{serial:016x}{n:016x}-{n + 1:016x}-01\r\n"
    return Request("GET", f"/v1/kv/{key(n)}?consistent", headers=header)


def _health(n: int, _serial: int) -> Request:
    return Request("GET", f"/v1/health/service/svc{n:02}?passing&stale")


def _put(n: int, serial: int) -> Request:
    return Request("PUT", f"/v1/kv/{key(n)}", value(n, serial))


def _put_large(n: int, serial: int) -> Request:
    return Request("PUT", f"/v1/kv/app/large/{n % 1000}", value(n, serial, 10_000))


def _acquire(n: int, serial: int) -> Request:
    return Request("PUT", f"/v1/kv/app/lock/{n % 1000}?acquire={{session}}", value(n, serial, 20))


def _set(name: str, content: bytes) -> dict[str, object]:
    return {"KV": {"Verb": "set", "Key": name, "Value": b64(content)}}


def _put_json(path: str, document: object) -> Request:
    return Request("PUT", path, json.dumps(document).encode())


def _transaction(n: int, serial: int) -> Request:
    sets = [_set(f"app/{name}/{n % 1000}", value(n, serial, 20)) for name in ("from", "to")]
    return _put_json("/v1/txn", [*sets, {"KV": {"Verb": "get", "Key": key(n)}}])


def _register(n: int, serial: int) -> Request:
    service = {"ID": f"job{n % 200}", "Service": "job", "Port": 1 + (serial * 400 + n) % 60_000}
    node = {"Node": f"worker{n % 50}", "Address": "192.0.2.99"}
    return _put_json("/v1/catalog/register", {**node, "Service": service})


def _put_elsewhere(n: int, serial: int) -> Request:
    """Return a put whose key the gets of a mix read too."""
    return _put(n + 5, serial)


def _put_100k(n: int, serial: int) -> Request:
    return Request("PUT", f"/v1/kv/app/huge/{n % 100}", value(n, serial, 100_000))


def _get_http_10(n: int, _serial: int) -> Request:
    return Request("GET", f"/v1/kv/{key(n)}", version="1.0")


def _any_health(n: int, _serial: int) -> Request:
    return Request("GET", f"/v1/health/service/svc{(n + n // SERVICES) % SERVICES:02}?passing")


def _filtered(n: int, _serial: int) -> Request:
    return Request(
        "GET", f"/v1/health/service/big?filter=Node.Node%3D%3Dbig{n // 2 % BIG_INSTANCES}"
    )


def _change_check(n: int, serial: int) -> Request:
    check = {"CheckID": "up", "Name": "up", "ServiceID": "big", "Status": "passing"}
    node = {"Node": f"big{n % KEYS % (BIG_INSTANCES - 1)}", "SkipNodeUpdate": True}
    return _put_json("/v1/catalog/register", {**node, "Check": check | {"Output": f"{serial}/{n}"}})


def _mix(title: str, *parts: tuple[int, Callable[[int, int], Request], str]) -> Load:
    """Return a load that cycles through kinds of requests, each given with its count and its proof."""
    cycle = [request for count, request, _ in parts for _ in range(count)]
    proof = "\n".join(dict.fromkeys(proof for _, _, proof in parts))
    return Load(title, lambda n, serial: cycle[n % len(cycle)](n, serial), proof, 2 * KEYS)


_VALUE = b64(MARKER)
_LAST_KEY = f'/{FOLDER_KEYS - 1}"'
_LAST_INSTANCE = f'-{INSTANCES - 1}"'
_RENEW = _fixed("PUT", "/v1/session/renew/{session}")
_ONE_PUT = (1, _put_elsewhere, "true")
_ONE_CHECK = (1, _change_check, "true")

PRODUCTION_LOADS = {
    "mix": _mix(
        "Mix with 15 % writes",
        (9, _get(""), _VALUE),
        (3, _list("?recurse"), _LAST_KEY),
        (3, _any_health, _LAST_INSTANCE),
        (2, _RENEW, '"TTL"'),
        (2, _put_elsewhere, "true"),
        _ONE_CHECK,
    ),
    "get-put": _mix("95 % gets, 5 % puts", (19, _get(""), _VALUE), _ONE_PUT),
    "list-writes": _mix("List 50 values, 2 % writes", (49, _list("?recurse"), _LAST_KEY), _ONE_PUT),
    "health-writes": _mix(
        "Health of 10, 2 % writes", (49, _any_health, _LAST_INSTANCE), _ONE_CHECK
    ),
    "health-500": _mix(
        "Health of 500, changing",
        (1, _fixed("GET", "/v1/health/service/big?passing"), f'"big{BIG_INSTANCES - 1}"'),
        _ONE_CHECK,
    ),
    "filter-500": _mix("Filter of 500, changing", (1, _filtered, '"big"'), _ONE_CHECK),
    "list-10000": _mix(
        "List 10,000 values, changing",
        (1, _fixed("GET", f"/v1/kv/{PREFIX}?recurse"), f"/{KEYS // FOLDER_KEYS - 1}{_LAST_KEY}"),
        _ONE_PUT,
    ),
    "http-1.0": Load("Get over HTTP/1.0", _get_http_10, _VALUE),
    "watchers": Load("Watchers of one key", _put, "", 2 * KEYS),
    "save": Load("Save a snapshot", _fixed("GET", "/v1/snapshot"), "\x1f", 1),  # gzip's first byte
    "put-100k": Load("Put of 100 kB", _put_100k, "true", 200),
}
"""Reads while the data changes, and other loads that a cache of unchanged data does not speed up."""

SINGLE_LOADS = {
    "get": Load("Get", _get("?consistent"), _VALUE),
    "get-default": Load("Get, default mode", _get(""), _VALUE),
    "get-follower": Load("Get through a follower", _get("?consistent"), _VALUE, to_follower=True),
    "get-traced": Load("Get with a trace header", _traced, _VALUE),
    "list": Load("List 50 values", _list("?recurse&consistent"), _LAST_KEY, 1000),
    "keys": Load("List 50 keys", _list("?keys&consistent"), _LAST_KEY, 1000),
    "health": Load("Health of 10 instances", _health, _LAST_INSTANCE, SERVICES),
    "services": Load("List services", _fixed("GET", "/v1/catalog/services?stale"), '"svc19"', 1),
    "leader": Load("Leader status", _fixed("GET", "/v1/status/leader"), "127.0.0.1:", 1),
    "renew": Load("Renew a session", _RENEW, '"TTL"', 1),
    "acquire": Load("Acquire a lock", _acquire, "true", 2000),
    "txn": Load("Transaction of 3 operations", _transaction, _VALUE, 2000),
    "register": Load("Register a service", _register, "true", 400),
    "put": Load("Put", _put, "true", 2 * KEYS),
    "put-follower": Load("Put through a follower", _put, "true", 2 * KEYS, to_follower=True),
    "put-10k": Load("Put of 10 kB", _put_large, "true", 2000),
}
"""One kind of request each, in the order in which they run. Catalog reads come before `register`, which grows
the catalog.
"""

LOADS = PRODUCTION_LOADS | SINGLE_LOADS


def _get_and_close(n: int, _serial: int) -> Request:
    return Request("GET", f"/v1/kv/{key(n)}", headers="Connection: close\r\n")


def _import(n: int, serial: int) -> Request:
    numbers = range(64 * n, 64 * (n + 1))
    sets = [_set(f"app/import/{each % 100_000}", value(each, serial, 20)) for each in numbers]
    return _put_json("/v1/txn", sets)


def _register_with_agent(n: int, serial: int) -> Request:
    service = {"ID": f"web{n % 2000}", "Name": "web", "Port": 80, "Tags": [f"{serial}-{n}"]}
    service |= {"Address": "192.0.2.1", "Check": {"TTL": "1h"}}
    return _put_json("/v1/agent/service/register", service)


_POLL_SERVICE = (9, _fixed("GET", "/v1/health/service/big?passing"), "")
_POLL_FOLDER = (9, _fixed("GET", f"/v1/kv/{PREFIX}?recurse"), "")

CROWD = LOADS["put"]._replace(title="Put from many addresses")
STORMS = {
    "gets": (2000, LOADS["get-default"]),
    "connections": (2000, Load("Get without keep-alive", _get_and_close, "")),
    "puts": (2000, LOADS["put"]),
    "addresses": (8000, CROWD),
    "large-values": (200, LOADS["put-100k"]),
    "import": (200, Load("Transaction of 64 puts", _import, "", 2000)),
    "poll-filter": (500, _mix("Poll a filter", (9, _filtered, ""), _ONE_CHECK)),
    "poll-service": (500, _mix("Poll 500 instances", _POLL_SERVICE, _ONE_CHECK)),
    "poll-folder": (200, _mix("Poll 10,000 values", _POLL_FOLDER, _ONE_PUT)),
    "register": (1000, Load("Register with an agent", _register_with_agent, "", 4000)),
}
"""The connections and the load of each storm in `storms.py`, which checks no proofs. `register` is last,
because its services cause background work afterwards.
"""


def seed_batches(writes: int) -> Iterator[list[tuple[str, bytes]]]:
    """Yield ``writes`` keys and values, in groups that fit a transaction of every system."""
    for first in range(0, writes, FOLDER_KEYS):
        yield [(key(n), value(n, 0)) for n in range(first, first + FOLDER_KEYS)]


def seed_transactions(writes: int) -> Iterator[Request]:
    for batch in seed_batches(writes):
        yield _put_json("/v1/txn", [_set(*pair) for pair in batch])


def seed_registrations() -> Iterator[Request]:
    """Yield the registrations of `SERVICES` services with `INSTANCES` healthy instances, and of `big`."""
    for n in range(SERVICES * INSTANCES):
        name, host = f"svc{n // INSTANCES:02}", n % 40 + 1
        instance = f"{name}-{n % INSTANCES}"
        yield _put_json("/v1/catalog/register", {
            "Node": f"host{host}",
            "Address": f"192.0.2.{host}",
            "Service": {"ID": instance, "Service": name, "Port": 8000 + n, "Tags": ["a", "b"]},
            "Check": {"CheckID": f"c{n}", "Name": "up", "Status": "passing", "ServiceID": instance},
        })  # fmt: skip
    for n in range(BIG_INSTANCES):
        yield _put_json("/v1/catalog/register", {
            "Node": f"big{n}",
            "Address": f"192.0.2.{n % 250 + 1}",
            "Service": {"ID": "big", "Service": "big", "Port": 80, "Tags": ["a", "b"]},
            "Check": {"CheckID": "up", "Name": "up", "Status": "passing", "ServiceID": "big"},
        })  # fmt: skip
