"""Differential test: random policies, tokens and requests are sent to a real Consul and to kvnode."""

import json
import random
import re

import pytest

from tests.support.consul import consul
from tests.support.server import start

__all__ = ["consul", "start"]
pytestmark = pytest.mark.integration

MANAGEMENT = "11111111-1111-4111-8111-111111111111"
AS_MANAGER = {"X-Consul-Token": MANAGEMENT}
REQUESTS = 110
KEYS = ["a", "a/", "a/b", "a/b/c", "ab", "b", "b/x", "z/y"]
PREFIXES = ["", "a", "a/", "a/b", "b", "z"]
NAMES = ["kvnode-0", "web", "w", "deploy"]
LEVELS = ["deny", "read", "write"]
TEMPLATE_HEADS = [
    *('key_prefix "{{.Name}}/"', 'key_prefix "{{.Name}}/b"', 'key_prefix "a/{{.Name}}/"'),
    *('key "{{.Name}}"', 'key "a/{{.Name}}"', 'service "{{.Name}}"', 'event "{{.Name}}"'),
]


@pytest.fixture
def consul_settings():
    tokens = {"master": MANAGEMENT}
    return {"acl": {"enabled": True, "default_policy": "deny", "tokens": tokens}}


def policy(rng: random.Random) -> str:
    """Generate a random policy."""
    rules = {}
    for _ in range(rng.randrange(1, 7)):
        resource = rng.choice(["key", "key", "key", "node", "service", "session", "event", "agent"])
        names, levels = (KEYS, [*LEVELS, "list"]) if resource == "key" else (NAMES, LEVELS)
        if rng.random() < 0.6:
            resource, names = resource + "_prefix", PREFIXES if resource == "key" else ["", *NAMES]
        rules[f'{resource} "{rng.choice(names)}"'] = f'{{ policy = "{rng.choice(levels)}" }}'
    text = "\n".join(f"{head} {body}" for head, body in rules.items())
    return text + "".join(
        f'\n{word} = "{rng.choice(LEVELS)}"' for word in ("operator", "acl") if rng.random() < 0.2
    )


def request(rng: random.Random) -> tuple[str, str, bytes]:
    """Generate a random request."""
    key, kind = rng.choice(KEYS), rng.randrange(17)
    value = rng.choice([b"1", b"2", b""])
    match kind:
        case 0 | 1 | 2:
            return "GET", f"/v1/kv/{key}", b""
        case 3 | 4:
            return "PUT", f"/v1/kv/{key}", value
        case 5:
            return "DELETE", f"/v1/kv/{key}", b""
        case 6:
            return "DELETE", f"/v1/kv/{key}?recurse", b""
        case 7 | 8:
            return "GET", f"/v1/kv/{rng.choice(PREFIXES)}?keys", b""
        case 9:
            return "GET", f"/v1/kv/{rng.choice(PREFIXES)}?recurse", b""
        case 10:
            verbs = [
                {"Verb": rng.choice(["set", "delete", "delete-tree"]), "Key": rng.choice(KEYS)}
            ]
            verbs.append({"Verb": "check-not-exists", "Key": "none/" + rng.choice(KEYS)})
            return "PUT", "/v1/txn", json.dumps([{"KV": verb} for verb in verbs]).encode()
        case 11:
            return "PUT", f"/v1/event/fire/{rng.choice(NAMES)}", b""
        case 12:
            return (
                "GET",
                rng.choice(["/v1/session/list", "/v1/acl/tokens", "/v1/acl/policies"]),
                b"",
            )
        case 13:
            return "PUT", "/v1/session/create", b"{}"
        case 14:
            name = rng.choice(NAMES)
            return "PUT", "/v1/agent/service/register", b'{"Name": "%b"}' % name.encode()
        case 15:
            name = rng.choice(NAMES)
            return "GET", rng.choice([f"/v1/catalog/service/{name}", "/v1/catalog/services"]), b""
        case _:
            return (
                "GET",
                rng.choice(["/v1/agent/members", "/v1/agent/services", "/v1/agent/checks"]),
                b"",
            )


def comparable(path: str, response) -> object:
    """Return the parts of a response that must agree: the status and the visible items."""
    text = response.body.decode("utf-8", "replace")
    if response.status == 403:
        return 403, text.partition(":")[0]
    if path.startswith("/v1/acl/") or "create" in path or "fire" in path:
        return response.status
    names = re.findall(r'"(?:Key|Name|ServiceID|Service|OpIndex|Value)": ?("[^"]*"|\d+|null)', text)
    if "?keys" in path or path.endswith("/services"):
        names = (
            sorted(re.findall(r'"[^"]*"', text)) if "?keys" in path else sorted(json.loads(text))
        )
    return response.status, [
        name for name in names if name not in {'"consul"', "consul", '"kvnode-1"'}
    ]


async def link_policies(wire, name: str, texts: list[str]) -> dict:
    """Create a policy from each text, and return the fields of a token that links them."""
    links = []
    for part, text in enumerate(texts):
        body = json.dumps({"Name": f"{name}-{part}", "Rules": text})
        created = await wire("PUT", "/v1/acl/policy", body, headers=AS_MANAGER)
        assert created.status == 200, (text, created.body)
        links.append({"ID": created.json["ID"]})
    return {"Policies": links}


async def with_policies(rng: random.Random, consul, wire, name: str):
    """Return random rules, and the fields of a token with them for Consul and for kvnode."""
    texts = [policy(rng) for _ in range(rng.randrange(1, 3))]
    return texts, [await link_policies(each, name, texts) for each in (consul, wire)]


async def with_template(rng: random.Random, consul, wire, name: str):
    """Like ``with_policies``, but kvnode gets a template and Consul its expansions."""
    heads = rng.sample(TEMPLATE_HEADS, rng.randrange(1, 5))
    text = "".join(f'{head} {{ policy = "{rng.choice(LEVELS)}" }}\n' for head in heads) + policy(
        rng
    )
    body = json.dumps({"Template": text})
    created = await wire("PUT", f"/v1/acl/templated-policy/name/{name}", body, headers=AS_MANAGER)
    assert created.status == 200, (text, created.body)
    teams = rng.sample(["a", "b", "ab", "w", "web"], rng.randrange(1, 3))
    texts = [text.replace("{{.Name}}", team) for team in teams]
    links = [{"TemplateName": name, "TemplateVariables": {"Name": team}} for team in teams]
    return texts, [await link_policies(consul, name, texts), {"TemplatedPolicies": links}]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("grant", "rounds"), [(with_policies, 50), (with_template, 20)])
async def test_random_tokens_have_the_same_permissions_as_in_consul(consul, start, grant, rounds):
    node = await start(
        acl_enabled=True, acl_default_policy="deny", acl_initial_management=MANAGEMENT
    )
    rng = random.Random(18)
    compared = rejected = 0
    differences = []
    sides = (consul, node.wire)
    for number in range(rounds):
        texts, tokens = await grant(rng, *sides, f"p{number}")
        secrets = []
        for wire, token in zip(sides, tokens, strict=True):
            created = await wire("PUT", "/v1/acl/token", json.dumps(token), headers=AS_MANAGER)
            secrets.append(created.json["SecretID"])
        for _ in range(REQUESTS):
            method, path, body = request(rng)
            by_manager = rng.random() < 0.1
            responses = []
            for wire, secret in zip(sides, secrets, strict=True):
                shown = {"X-Consul-Token": MANAGEMENT if by_manager else secret}
                responses.append(comparable(path, await wire(method, path, body, headers=shown)))
            compared += 1
            rejected += isinstance(responses[0], tuple) and responses[0][0] == 403
            if responses[0] != responses[1]:
                differences.append((texts, method, path, body, by_manager, *responses))
    await consul.close()
    assert not differences, f"{len(differences)} of {compared}, such as {differences[:3]}"
    assert compared >= 100 * rounds
    assert compared / 10 < rejected < compared
