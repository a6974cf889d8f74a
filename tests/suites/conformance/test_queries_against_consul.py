"""Differential tests of creating, reading, executing, updating and deleting random prepared queries."""

import json
import random
import re
from typing import Any
from urllib.parse import quote

import pytest

from tests.suites.conformance.comparison import synchronised
from tests.support.http.wire import Response, Wire
from tests.support.seeds import BASE_SEED

pytestmark = pytest.mark.integration

STEPS = 600
NAMES = ["", "web", "Web", "geo-", "geo-db", "x.y"]
LOOKUP_NAMES = [*NAMES[1:], "geo-db-a", "geo-web-b", "GEO-db", "none", "geo-db/x"]
SERVICES = ["web", "db", "none", "", "${name.suffix}", "${match(1)}", "${match(9)}db", "$${x}", "${bad}",
            "${name.full}"]  # fmt: skip
REGISTERED = [
    {"Node": "n1", "Address": "a", "NodeMeta": {"a": "b"}, "Service": {
        "Service": "web", "ID": "w1", "Port": 80, "Tags": ["a", "B"], "Meta": {"k": "v"}}},
    {"Node": "n1", "Address": "a", "NodeMeta": {"a": "b"},
     "Check": {"CheckID": "c1", "Name": "c1", "Status": "warning", "ServiceID": "w1"}},
    {"Node": "n2", "Address": "b", "Service": {"Service": "web", "ID": "w2", "Tags": ["b"]}},
    {"Node": "n2", "Address": "b", "Service": {"Service": "db", "ID": "d"}},
    {"Node": "n2", "Address": "b",
     "Check": {"CheckID": "c2", "Name": "c2", "Status": "critical", "ServiceID": "d"}},
]  # fmt: skip
BAD_PLACE = re.compile(r"Bad (evaluation for|format) .*", re.DOTALL)
"""The two systems word the error for ``${bad}`` differently."""
ID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")


def definition(rng: random.Random) -> dict[str, Any]:
    """Generate a random query definition, which is usually valid."""

    def some(rate: float, **members: Any) -> dict[str, Any]:
        return {name: value for name, value in members.items() if rng.random() < rate}

    service = {"Service": rng.choice(SERVICES[:2] if rng.random() < 0.6 else SERVICES)}
    service |= some(
        0.15,
        Tags=rng.choice([["a"], ["!A"], ["b", "!a"], [], ["${match(1)}"], ["", "b"]]),
        OnlyPassing=True,
        IgnoreCheckIDs=rng.choice([["c2"], ["c1", "c2"], []]),
        NodeMeta=rng.choice([{"a": "b"}, {"a": "c"}, {}]),
        ServiceMeta=rng.choice([{"k": "v"}, {"z": ""}]),
        Near=rng.choice(["_agent", "n2", "none"]),
        Failover=rng.choice([{"NearestN": 3}, {"NearestN": -1}, {"Datacenters": ["dc2"]}]),
    )
    template = rng.choice([{"Type": "name_prefix_match"}, {"Type": "odd"}] + [{}] * 2)
    template |= some(0.4, Regexp=rng.choice(["^geo-(.*?)-([^-]+)$", "^(.*)$", "(", ""]))
    template |= some(0.2, RemoveEmptyTags=True)
    return {"Name": rng.choice(NAMES), "Service": service} | some(
        0.3,
        Template=template,
        DNS={"TTL": rng.choice(["10s", "", "-1s", "x", "1500ms"])},
    )


class Side:
    """One of the compared systems, without the data that identifies it."""

    def __init__(self, wire: Wire) -> None:
        self.wire = wire
        self.ids: list[str] = []

    async def request(self, method: str, target: str, body: str) -> tuple[int, object]:
        for number, known in enumerate(self.ids):
            target = target.replace(f"#{number}#", known)
        response = await self.wire(method, target, body)
        if method == "POST" and response.status == 200:
            self.ids.append(response.json["ID"])
        return response.status, self._seen(response)

    def _seen(self, response: Response) -> object:
        text = response.text
        for number, known in enumerate(self.ids):
            text = text.replace(known, f"#{number}#")
        if response.headers.get("content-type") != "application/json":
            text = BAD_PLACE.sub("a bad place", text)
            return ID.sub("ID", text)
        return alike(json.loads(text))


def alike(value: Any) -> Any:
    """Remove indexes and the header values that Consul repeats in the body, and sort shuffled lists."""
    if isinstance(value, list):
        return sorted(map(alike, value), key=json.dumps)
    if isinstance(value, dict):
        left_out = {"CreateIndex", "ModifyIndex"}
        left_out |= {"Index", "LastContact", "KnownLeader", "ConsistencyLevel"}
        is_service = "EnableTagOverride" in value
        for empty in {"Checks", "ServiceTags", *["Tags"] * is_service} & value.keys():
            value[empty] = value[empty] or []
        return {
            name: alike(member) for name, member in sorted(value.items()) if name not in left_out
        }
    return value


def request(rng: random.Random, made: int) -> tuple[str, str, str]:
    known = f"#{rng.randrange(made)}#" if made else "none"
    body = json.dumps(definition(rng))
    match rng.randrange(9):
        case 0 | 1:
            return "POST", "/v1/query", body
        case 2:
            return "PUT", f"/v1/query/{known}", body
        case 3:
            return "DELETE", f"/v1/query/{known}", ""
        case 4:
            return "GET", rng.choice(["/v1/query", f"/v1/query/{known}"]), ""
        case 5:
            return "GET", f"/v1/query/{quote(rng.choice([*LOOKUP_NAMES, known]))}/explain", ""
        case _:
            sent = rng.choice([*LOOKUP_NAMES, *LOOKUP_NAMES, known])
            option = rng.choice(["", "", "", "?near=n2", "?limit=x", "?limit=9", "?limit=-1"])
            return "GET", f"/v1/query/{quote(sent, safe='#')}/execute{option}", ""


BAD_PATTERNS = ["(", "^(", "a)", "[a", "*", "a**", "(?P<n", "(?z)", "x{2,1}", "x{1001}", "\\", "[b-a]", "\\8",
                "[[:foo:]]", "(?i", "(?P=a)", "\\pX", "(((x{30}){30}){30})"]  # fmt: skip


async def test_invalid_pattern_gets_consuls_error_message(consul: Wire, ours: Wire) -> None:
    await synchronised(consul)
    responses: list[dict[str, str]] = []
    for wire in (consul, ours):
        responses.append({})
        for pattern in BAD_PATTERNS:
            template = {"Type": "name_prefix_match", "Regexp": pattern}
            query = {"Name": "", "Service": {"Service": "web"}, "Template": template}
            responses[-1][pattern] = (await wire("POST", "/v1/query", json.dumps(query))).text
    await consul.close()
    assert responses[1] == responses[0]


async def test_random_queries_get_the_same_responses(consul: Wire, ours: Wire) -> None:
    await synchronised(consul)
    for members in REGISTERED:
        for wire in (consul, ours):
            assert (await wire("PUT", "/v1/catalog/register", json.dumps(members))).status == 200
    sides = [Side(consul), Side(ours)]
    rng = random.Random(seed := BASE_SEED)
    differing = []
    for _ in range(STEPS):
        sent = request(rng, len(sides[0].ids))
        theirs, mine = [await side.request(*sent) for side in sides]
        if theirs != mine:
            differing.append(json.dumps((sent, theirs, mine)))
        assert len(sides[0].ids) == len(sides[1].ids), (seed, differing[-1])
    await consul.close()
    assert not differing[:5], seed
