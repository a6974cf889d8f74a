"""Differential tests of random sessions, locks and transactions against Consul.

Indexes and session IDs are renumbered as in ``test_against_consul``, which also covers the known KV
differences. The tests do not depend on timing, because a lock-delay is either zero or a minute.
"""

import base64
import json
import random
import re
from collections.abc import Iterator
from typing import Any

import pytest

from tests.suites.conformance.comparison import COMPARED, INDEX, Side
from tests.support.http.wire import Response, Wire
from tests.support.tiers import soak

pytestmark = pytest.mark.integration

KEYS = ["a", "b", "c", "d/x", "d/y"]
UNKNOWN_SESSION = "6f1c2c1e-8a2b-4c37-9d55-0f9a6f0f8f11"
UUID = re.compile(rb"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)
VERBS = [
    "set",
    "set",
    "cas",
    "lock",
    "lock",
    "unlock",
    "get",
    "get-tree",
    "check-index",
    "check-session",
    "check-not-exists",
    "delete",
    "delete-cas",
    "nope",
]
"""``delete-tree`` is omitted because it makes Consul 1.8.7 crash later (``close of closed channel``)."""


class LockSide(Side):
    """One of the compared systems, with its session IDs renumbered too."""

    def __init__(self, wire: Wire) -> None:
        super().__init__(wire)
        self.sessions: list[str] = []
        self.ids: dict[bytes, bytes] = {UNKNOWN_SESSION.encode(): b"nobody"}

    def concrete(self, text: str) -> str:
        """Substitute this system's IDs and indexes: ``$3`` is the fourth session, and ``@a`` is a key's
        index.
        """
        text = re.sub(r"\$(\d+)", lambda match: self.session(int(match[1])), text)
        return re.sub(r'"?@([\w/]+)"?', lambda match: str(self.current.get(match[1], 1)), text)

    def session(self, number: int) -> str:
        return self.sessions[number] if number < len(self.sessions) else UNKNOWN_SESSION

    async def request(self, method: str, target: str, body: bytes) -> tuple[Response, object]:
        response = await self.wire(
            method, self.concrete(target), self.concrete(body.decode()).encode()
        )
        headers = {n: v for n, v in response.headers.items() if n in COMPARED}
        if response.status == 500:  # Consul reports no known leader
            headers = {n: v for n, v in headers.items() if not n.startswith("x-consul-")}
        text = response.body
        if target.startswith("/v1/session/create") and response.status == 200:
            self.sessions.append(response.json["ID"])
        if response.status == 200 and target.startswith(("/v1/session/list", "/v1/session/node")):
            # Sessions are sorted by their random IDs, so compare them in order of creation.
            assert response.json == sorted(response.json, key=lambda found: str(found["ID"]))
            born = sorted(response.json, key=lambda found: int(found["CreateIndex"]))
            text = json.dumps(born, separators=(",", ":")).encode()
        if "x-consul-index" in headers:
            headers["x-consul-index"] = str(self.rename(int(headers["x-consul-index"])))
        text = INDEX.sub(lambda match: b"%b %d" % (match[1], self.rename(int(match[2]))), text)
        # The index may be that of the rolled-back entry itself, which kvnode does not assign.
        text = re.sub(rb"modify index \d+ != \d+", b"modify index", text)
        text = UUID.sub(lambda match: self.name(match[0]), text)
        return response, (response.status, headers, text)

    def name(self, session: bytes) -> bytes:
        session = session.lower()
        if session not in self.ids and session.decode() in self.sessions:
            self.ids[session] = b"session %d" % self.sessions.index(session.decode())
        return self.ids.get(session, b"unknown")

    async def look(self) -> None:
        """Read the current indexes of the keys."""
        response = await self.wire("GET", "/v1/kv/?recurse")
        self.current = {e["Key"]: e["ModifyIndex"] for e in response.json} if response.body else {}


def wanted_difference(target: str, body: str, theirs: Response, mine: Response) -> bool:
    """Whether a difference is intentional."""
    if target == "/v1/txn" and theirs.status == mine.status == 409:
        # The transaction must fail regardless of lock-delays, so kvnode does not consult the leader's
        # clock.
        return b"lock delay" in theirs.body and ('"nope"' in body or '"Key": ""' in body)
    # kvnode reports a malformed session ID before it checks the lock-delay.
    return theirs.body == b"false" and mine.status == 500 and "acquire=" in target


def operation(rng: random.Random, sessions: int) -> dict[str, Any]:
    key = rng.choice(KEYS)
    members: dict[str, Any] = {"Verb": rng.choice(VERBS), "Key": key}
    if members["Verb"] == "get-tree":
        members["Key"] = rng.choice(["d/", "a", "none/", ""])
    elif rng.random() < 0.03:
        members["Key"] = ""
    value = rng.choice([b"", b"1", b"2"])
    if value or rng.random() < 0.5:
        members["Value"] = base64.b64encode(value).decode()
    if rng.random() < 0.2:
        members["Flags"] = rng.choice([0, 7, 2**64 - 1])
    members["Index"] = rng.choice([0, 1, f"@{key}", f"@{key}"])
    members["Session"] = who(rng, sessions)
    return {"KV": members}


def who(rng: random.Random, sessions: int) -> str:
    if not sessions or rng.random() < 0.1:
        tail = UNKNOWN_SESSION[1:]
        return rng.choice(["", "short", UNKNOWN_SESSION, "z" + tail, "-" + tail, "a" * 36])
    return f"${sessions - 1 - min(int(rng.expovariate(0.7)), sessions - 1)}"


def requests(seed: int, count: int) -> Iterator[tuple[str, str, str]]:
    """Generate random requests, most of them valid."""
    rng = random.Random(seed)
    sessions = 0
    kinds = ["create", "session", "lock", "write", "read", "txn"]
    for _ in range(count):
        key = rng.choice(KEYS)
        match rng.choices(kinds, [3, 3, 10, 3, 4, 8])[0]:
            case "create":
                body = {
                    "LockDelay": rng.choice([0, 0, "60s"]),
                    "Behavior": rng.choice(["release", "release", "delete"]),
                    "Name": rng.choice(["", "n"]),
                    "TTL": rng.choice(["", "3600s"]),
                    "Checks": rng.choice([[], ["serfHealth"]]),
                }
                sessions += 1
                yield "PUT", "/v1/session/create", json.dumps(body)
            case "session":
                route = rng.choice(["destroy", "destroy", "renew", "info", "info"])
                method = "GET" if route == "info" else "PUT"
                yield method, f"/v1/session/{route}/{who(rng, sessions)}", ""
                yield "GET", rng.choice(["/v1/session/list", "/v1/session/node/kvnode-0"]), ""
            case "lock":
                verb = rng.choice(["acquire", "acquire", "acquire", "release"])
                flags = rng.choice(["", "", "&flags=3"])
                path = f"/v1/kv/{key}?{verb}={who(rng, sessions)}{flags}"
                yield "PUT", path, rng.choice(["", "1", "2"])
            case "write":
                write = rng.choice(["PUT", "PUT", "DELETE"])
                yield write, f"/v1/kv/{key}" + rng.choice(["", "?cas=0", f"?cas=@{key}"]), "1"
            case "read":
                yield "GET", rng.choice([f"/v1/kv/{key}", "/v1/kv/?recurse"]), ""
            case _:
                size = rng.choice([1, 1, 2, 3, 5])
                ops = [operation(rng, sessions) for _ in range(size)]
                yield "PUT", "/v1/txn", json.dumps(ops)
                yield "GET", "/v1/kv/?recurse", ""


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("seed", [0, 1, *soak(*range(2, 6))])
async def test_random_locks_and_transactions_get_the_same_responses(
    consul: Wire, ours: Wire, seed: int
) -> None:
    sides = [LockSide(Wire(consul.host, consul.port)), LockSide(ours)]
    for side in sides:
        await side.wire("PUT", "/v1/kv/start", b"1")
    differences = []
    for method, target, body in requests(seed, 1000):
        (theirs, a), (mine, b) = [
            await side.request(method, target, body.encode()) for side in sides
        ]
        if a != b and not wanted_difference(target, body, theirs, mine):
            differences.append(f"{method} {target} {body}\n  consul {a}\n  kvnode {b}")
        for side in sides:
            await side.look()
    await sides[0].wire.close()
    assert not differences, f"{len(differences)} differences\n" + "\n".join(differences[:10])
