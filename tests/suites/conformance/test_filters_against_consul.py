"""Differential tests of random filter expressions, which must give Consul's items or Consul's error."""

import json
import random
from urllib.parse import quote

import pytest

from tests.support.http.wire import Response, Wire

pytestmark = pytest.mark.integration

REGISTERED = [
    {"Node": "n1", "Address": "a", "NodeMeta": {"a": "b"}, "Service": {
        "Service": "web", "ID": "w1", "Port": 80, "Tags": ["a", "b"], "Meta": {"k": "v"},
        "TaggedAddresses": {"lan": {"Address": "h", "Port": 1}}}},
    {"Node": "n1", "Address": "a", "NodeMeta": {"a": "b"},
     "Check": {"Name": "c1", "Status": "passing", "ServiceID": "w1"}},
    {"Node": "n1", "Address": "a", "NodeMeta": {"a": "b"},
     "Check": {"Name": "c2", "Status": "critical", "ServiceID": "w1", "Notes": "80"}},
    {"Node": "n2", "Address": "a", "Service": {
        "Service": "web", "ID": "w2", "EnableTagOverride": True, "Weights": {"Passing": 3, "Warning": 1}}},
]  # fmt: skip
SELECTORS = {
    "/v1/catalog/nodes": "Node ID Meta Meta.a TaggedAddresses TaggedAddresses.lan Meta.z Wrong Address",
    "/v1/catalog/service/web": "ServicePort ServiceTags ServiceMeta ServiceMeta.k ServiceWeights "
    "ServiceWeights.Passing ServiceEnableTagOverride ServiceTaggedAddresses.lan.Port ServiceProxy "
    "ServiceProxy.Upstreams ServiceProxy.LocalServicePort ServiceConnect.Native ServiceKind NodeMeta",
    "/v1/health/service/web": "Checks Checks.Status Checks.ServiceTags Checks.Notes Node Node.Node "
    "Service.Port Service.Tags Service.Meta.k Checks.Wrong Service.Weights.Warning Node.Meta",
    "/v1/health/state/any": "Status Node ServiceTags ServiceName CheckID Port",
}
VALUES = [
    "80",
    "x",
    "a",
    "n1",
    "passing",
    "true",
    "0",
    "1",
    '"0x50"',
    '""',
    '"8_0"',
    "T",
    '"b "',
    "-1",
]


def random_expression(rng: random.Random, path: str) -> str:
    """Generate an expression with one to three comparisons."""
    parts = []
    for _ in range(rng.choice([1, 1, 2, 3])):
        selector, value = rng.choice(SELECTORS[path].split()), rng.choice(VALUES)
        form = rng.choice(
            ["{s} == {v}", "{s} != {v}", "{v} in {s}", "{v} not in {s}", "{s} contains {v}",
             "{s} is empty", "{s} is not empty", "{s} matches {v}", "not {s} == {v}"]
        )  # fmt: skip
        parts.append(form.format(s=selector, v=value))
    return rng.choice([" and ", " or "]).join(parts)


def names(response: Response) -> list[str]:
    """Return the names of the items in a response, without the servers' own entries."""
    found = []
    for item in response.json:
        node = item["Node"]["Node"] if isinstance(item["Node"], dict) else item["Node"]
        service = item.get("ServiceID") or item.get("Service", {}).get("ID", "")
        if not node.startswith("kvnode"):
            found.append(f"{node} {service} {item.get('CheckID', '')}")
    return sorted(found)


def is_kvnode_extension(expression: str, error_message: str) -> bool:
    """Whether kvnode intentionally accepts an expression that Consul rejects or interprets differently."""
    # kvnode allows "is empty" on strings, numbers and booleans, and a missing value matches no pattern.
    by_name = "Meta" in expression or "Tagged" in expression
    return "Empty" in error_message or ("matches" in expression and by_name)


@pytest.mark.parametrize("seed", range(4))
async def test_random_filters_get_the_same_responses(consul: Wire, ours: Wire, seed: int) -> None:
    wires = (Wire(consul.host, consul.port), ours)
    for members in REGISTERED:
        for wire in wires:
            assert (await wire("PUT", "/v1/catalog/register", json.dumps(members))).status == 200
    rng = random.Random(seed)
    rejected = selected = 0
    for _ in range(600):
        path = rng.choice(list(SELECTORS))
        expression = random_expression(rng, path)
        theirs, mine = [await wire("GET", f"{path}?filter={quote(expression)}") for wire in wires]
        if is_kvnode_extension(expression, theirs.text if theirs.status != 200 else ""):
            continue
        if theirs.status == 200:
            selected += 1
            assert mine.status == 200, (expression, mine.text)
            assert names(mine) == names(theirs), expression
        else:
            rejected += 1
            assert (mine.status, mine.text) == (400, theirs.text), expression
    assert min(rejected, selected) > 50
    await wires[0].close()
