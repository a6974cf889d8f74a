"""Sends every known parameter to every route that any version has declared."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, Final

from tests.suites.upgrades.differential.outcomes import Outcome, normalized
from tests.suites.upgrades.differential.server import JWT_KEY, KEYS, Server
from tests.support.waiting import block_until

Send = Callable[[list[str]], Outcome]
"""Sends one request with a group of parameters."""
_serials: Final = count()
_INTERFACE: Final = Path(__file__).parents[1] / "interface" / "http.txt"
_VALUES: Final = """
    acls=replace acquire=SESSION add=2 address=127.0.0.1:1 after=d/0 as_of=INDEX authmethod=web bump-index=1
    cas=0 copy=root dc=dc1 enable=true end=d/1 filter= filter=Node==n flags=3 format=json hash=x id=x
    if-index=1 index=0 indexes=1 limit=1 loglevel=error max_stale=10s move=root name=web near=_agent node=n
    node-meta=a:b note=ok note=ok;load=1 note=100% passing passing=false peer=other policy=x readmit-after=1s
    reason=x release=SESSION role=x segment=a separator=/ service=web servicename=web start=d/2 tag=http
    ttl=24h wait=1s
    connect merge-central-config ns=default partition=default relay-factor=1 sameness-group=a sg=a token= _=1
"""
"""Other declared parameters are sent without a value. No route declares those on the last line."""
_HEADERS: Final = (
    "Idempotency-Key: UNIQUE",
    "Last-Event-ID: INDEX",
    "If-None-Match: *",
    'If-Match: "1"',
    "X-Consul-Namespace: default",
)
_MORE_ROUTES: Final = (
    "POST /", "GET /v1/kv/d/?recurse", "GET /v1/kv/?keys", "GET /kv/d/?keys",
    "DELETE /v1/kv/d/?recurse", "DELETE /kv/d/?recurse", "PUT /v1/kv/f/?copy=d/&recurse",
    "GET /v1/query/{query}/execute", "GET /v1/query/{query}/explain", "PUT /v1/acl/token/{id}/clone",
)  # fmt: skip
"""Variants that the OpenAPI document does not list separately."""
_STOPS_THE_NODE: Final = "PUT /v1/agent/leave"
_TARGETS: Final = {
    r"\{(key|prefix)\}": "d",
    r"\{node\}|(?<=coordinate/node/)\{name\}": "n",
    r"\{state\}": "any",
    r"\{address\}": "127.0.0.1:8300",
    r"\{kind\}": "agent",
    r"((GET|POST) .*templated-policy/\w+/).*": r"\1builtin/service",
    r"(maintenance.*)": r"\1?enable=true",
    r"(PUT /quotas/.*)": r"\1?keys=1000",
    r"\{client\}": "192.0.2.1",
    r"(PUT /limits/.*)": r"\1?rate=1000",
    r"(/search/.*)": r"\1?pattern=d",
    r"/times": "/times?indexes=1",
}
"""Substitutions that turn a route into a valid request. Other placeholders name a sample record."""
_BODIES: Final[dict[str, Any]] = {
    "PUT /v1/txn": [{"KV": {"Verb": "set", "Key": "d", "Value": "OA=="}}],
    "PUT /batch": [{"Key": "new", "Index": 0, "Value": "OA=="}],
    "PUT /v1/catalog/deregister": {"Node": "web"},
    "PUT /v1/agent/check/update/{id}": {"Status": "warning", "Output": "slow"},
    "PUT /v1/agent/token/{kind}": {"Token": ""},
    "PUT /v1/operator/autopilot/configuration": {"MaxTrailingLogs": 99, "LastContactThreshold": "1s"},
    "PUT /v1/acl/templated-policy/name/{name}": {"Template": 'key "{{.Name}}" { policy = "read" }'},
    "POST /v1/acl/templated-policy/preview/{name}": {"Name": "web"},
    "POST /v1/acl/login/explain": {"AuthMethod": "web", "Claims": {}},
    "POST /ui/api/permissions": [],
    "POST /ui/api/previews": ["d"],
}  # fmt: skip
_STATUS_ONLY: Final = re.compile(
    r"(GET|POST) .*(/metrics|/openapi.json|/ui/|/upgrade|/finalize|/snapshot|/agent/(host|self|version))$"
)
"""These describe the build or the process. ``test_interface.py`` checks their fields."""


def routes() -> list[str]:
    """Return all routes. Reads come first, because the key history and events cannot be reset."""
    declared = [line for line in _INTERFACE.read_text().splitlines() if line.count(" ") == 1]
    chosen = {*declared, *_MORE_ROUTES} - {_STOPS_THE_NODE}
    return sorted(chosen, key=lambda route: (not route.startswith("GET"), route))


def parameters() -> list[str]:
    """Return each known query parameter and request header."""
    valued = _VALUES.split()
    declared = set(re.findall(r" takes ([a-z]\S*)", _INTERFACE.read_text()))
    switches = declared - {parameter.partition("=")[0] for parameter in valued}
    return [*sorted({*valued, *switches}), *_HEADERS]


def observe(plain: Server, secured: Server, *, singly: bool) -> Iterator[tuple[str, Outcome]]:
    """Yield the outcome of each request, under a name such as ``GET /kv/{key} with stale``.

    A route ignores most parameters. Unless ``singly`` is set, those that it does not declare therefore
    share a request, which is split only if its outcome differs from that of the plain request.
    """
    plain.reset()
    secured.reset()
    plain.send("PUT /v1/event/fire/web", b"1")
    known, interface = parameters(), set(_INTERFACE.read_text().splitlines())
    effective: list[str] = []
    for route in routes():
        server = secured if re.search(r"/acl/|/oidc-|/agent/token/|POST /$", route) else plain
        server.disconnect()
        send = (
            partial(_send, server, route, b"")
            if route.startswith("GET")
            else _writer(server, route)
        )
        baseline = send([])
        shared = {} if singly or route in _MORE_ROUTES else {
            name: parameter  # one value per name, because a second one would be ignored
            for parameter in known
            if f"{route} takes {(name := re.split('[=:]', parameter)[0])}" not in interface
            and parameter not in effective
        }  # fmt: skip
        outcomes = _bisect(send, list(shared.values()), baseline)
        outcomes |= {each: send([each]) for each in known if each not in outcomes}
        effective = [
            each for each in known if outcomes[each] != baseline
        ]  # likely on the next route too
        for parameter, outcome in {"nothing": baseline, **outcomes}.items():
            yield f"{route} with {parameter}", outcome


def _bisect(send: Send, group: list[str], baseline: Outcome) -> dict[str, Outcome]:
    outcome = send(group)
    if len(group) <= 1 or outcome == baseline:
        return dict.fromkeys(group, outcome)
    middle = len(group) // 2
    return _bisect(send, group[:middle], baseline) | _bisect(send, group[middle:], baseline)


def _writer(server: Server, route: str) -> Send:
    """Return a function that sends a write, adds the resulting state to its outcome, and undoes it."""
    server.reset()
    kind, body = _kind_of(server, route), _body(server, route)
    is_create = kind and route == server.kinds[kind].create
    if is_create:
        server.delete_records(kind, server.records(kind))

    def send(group: list[str]) -> Outcome:
        has_value = "kv/" not in route or not re.search(
            r"add=|copy=|move=|keep", f"{route} {group}"
        )
        outcome = _send(server, route, body if has_value else b"", group)
        outcome["keys"] = server.stored_keys()
        if outcome["keys"] != [f"{key}={value}" for key, value in KEYS.items()]:
            server.reset_keys()
        if kind and outcome["succeeded"]:
            records = server.records(kind)
            outcome["records"] = normalized(json.dumps(records).encode())
            server.delete_records(kind, records)
            if not is_create:
                server.create_sample(kind)
        return outcome

    return send


def _kind_of(server: Server, route: str) -> str:
    return next((part for part in route.split("/") if part in server.kinds), "")


def _body(server: Server, route: str) -> Any:
    if route in _BODIES:
        return _BODIES[route]
    if route == "PUT /v1/snapshot":
        return server.send("GET /v1/snapshot")[1]
    if route == "POST /v1/acl/login":
        return _login()
    if route == "POST /v1/acl/login/check-provider":
        return server.kinds["auth-method"].sample
    if route.startswith("DELETE"):
        return b""
    if kind := _kind_of(server, route):
        return server.kinds[kind].sample
    return b"8" if re.search(r"/kv/|/event/| /$", route) else b""


def _login() -> dict[str, str]:
    def encoded(part: bytes) -> bytes:
        return base64.urlsafe_b64encode(part).rstrip(b"=")

    signed = encoded(b'{"alg":"EdDSA"}') + b"." + encoded(b'{"iat":1,"nbf":1,"exp":9999999999}')
    jwt = signed + b"." + encoded(JWT_KEY.sign(signed))
    return {"AuthMethod": "web", "BearerToken": jwt.decode()}


def _without_measurements(sample: dict[str, Any]) -> bytes:
    """Return the names in a sample of the node's activity. Its rates and latencies differ in every run."""
    return re.sub(r": (null|[\d.e-]+)", ": 1", json.dumps(sample)).encode()


def _send(server: Server, route: str, body: Any, group: list[str]) -> Outcome:
    request = route
    for pattern, replacement in _TARGETS.items():
        request = re.sub(pattern, replacement, request)
    if kind := _kind_of(server, route):
        request = re.sub(r"\{(id|query)\}", server.id_of(kind), request)
    request = re.sub(r"\{\w+\}", "web", request)
    headers = {}
    for template in group:
        parameter = template.replace("UNIQUE", f"key-{next(_serials)}")
        if "INDEX" in parameter:
            parameter = parameter.replace("INDEX", str(server.read("/v1/kv/d")[0]["ModifyIndex"]))
        if "session" in server.kinds:
            parameter = parameter.replace("SESSION", server.id_of("session"))
        name, is_header, value = parameter.partition(": ")
        if is_header:
            headers[name] = value
        else:
            request += ("&" if "?" in request else "?") + parameter
    if route == "POST /v1/acl/logout":
        status, token = server.send("POST /v1/acl/login", _login())
        headers["X-Consul-Token"] = json.loads(token)["SecretID"] if status == 200 else ""
    status, response = server.send(request, body, headers)
    if route == "GET /ui/api/activity" and status == 200:
        samples = block_until(
            lambda: json.loads(server.send(request, body, headers)[1]), "a sample"
        )
        response = _without_measurements(samples[0])
    return {
        "succeeded": status < 400,
        "status": status,
        "body": "" if _STATUS_ONLY.match(route) else normalized(response),
        "message": normalized(response[:200]) if status >= 400 else "",
    }
