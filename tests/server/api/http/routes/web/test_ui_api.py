"""Tests of the routes under ``/ui/api/``."""

import asyncio
import json
from base64 import b64decode
from unittest.mock import ANY

from kvnode.server.api.http.routes.web import ui_api
from tests.support.acl.client import acl_client
from tests.support.server import Start

__all__ = ["acl_client"]


async def register(acl_client, node: str, service: str, status: str, node_status: str = "passing"):
    body = {
        "Node": node, "Address": "10.0.0.1", "Service": {"Service": service, "Tags": [node]},
        "Checks": [
            {"Name": service, "ServiceID": service, "Status": status},
            {"Name": "ping", "Status": node_status},
        ],
    }  # fmt: skip
    assert (
        await acl_client.request("PUT", "/v1/catalog/register", json.dumps(body).encode())
    ).status == 200


async def test_summaries_count_only_visible_instances(acl_client):
    await register(acl_client, "a", "web", "passing")
    await register(acl_client, "a", "secret", "critical")
    await register(acl_client, "b", "web", "passing", node_status="warning")
    await register(acl_client, "c", "web", "unheard-of")
    web = (await acl_client.request("GET", "/ui/api/services")).json[1]
    assert web["Instances"] == {"passing": 1, "warning": 1, "critical": 1}
    nodes = (await acl_client.request("GET", "/ui/api/nodes")).json
    assert [node["Status"] for node in nodes[:3]] == ["passing", "warning", "passing"]

    token = await acl_client.token('service "web" { policy = "read" } node "a" { policy = "read" }')
    one = {"passing": 1, "warning": 0, "critical": 0}
    for path, name in (("services", "web"), ("nodes", "a")):
        found = (await acl_client.request("GET", f"/ui/api/{path}", secret=token["SecretID"])).json
        assert [(each["Name"], each["Instances"]) for each in found] == [(name, one)]
        assert (await acl_client.request("GET", f"/ui/api/{path}", secret="")).json == []


async def test_maintenance_is_critical_and_also_counted_separately(acl_client):
    await register(acl_client, "a", "web", "passing")
    await register(acl_client, "b", "web", "critical")
    check = {"CheckID": "_node_maintenance", "Type": "maintenance", "Status": "critical"}
    body = json.dumps({"Node": "a", "SkipNodeUpdate": True, "Check": check}).encode()
    assert (await acl_client.request("PUT", "/v1/catalog/register", body)).status == 200
    found = (await acl_client.request("GET", "/ui/api/services")).json
    (web,) = (each for each in found if each["Name"] == "web")
    assert (web["Instances"]["critical"], web["InMaintenance"]) == (2, 1)
    a, b = (await acl_client.request("GET", "/ui/api/nodes")).json[:2]
    assert (a["Status"], a["IsInMaintenance"], b["IsInMaintenance"]) == ("critical", True, False)


async def test_names_that_differ_in_case_share_their_health(acl_client):
    await register(acl_client, "a", "Orders", "passing")
    await register(acl_client, "b", "orders", "critical")
    found = (await acl_client.request("GET", "/ui/api/services")).json
    both = {"passing": 1, "warning": 0, "critical": 1}
    assert {each["Name"] for each in found if each["Instances"] == both} == {"Orders", "orders"}


async def test_only_running_lock_delays_and_full_quotas_are_listed_to_their_readers(acl_client):
    for key, delay in (("b", "1s"), ("a", "30s")):
        body = json.dumps({"LockDelay": delay}).encode()
        session = (await acl_client.request("PUT", "/v1/session/create", body)).json["ID"]
        await acl_client.request("PUT", f"/v1/kv/{key}?acquire={session}")
        await acl_client.request("PUT", f"/v1/session/destroy/{session}")
    await asyncio.sleep(2)  # in virtual time
    for quota in ("a?keys=1", "b?keys=100"):
        await acl_client.request("PUT", f"/quotas/{quota}")
    delays, quotas = "/ui/api/lock-delays", "/ui/api/full-quotas"
    assert (await acl_client.request("GET", delays)).json == [{"Key": "a", "Seconds": 30}]
    (quota,) = (await acl_client.request("GET", quotas)).json
    assert quota.startswith("'a' is full")
    states = (await acl_client.request("GET", f"{quotas}?states")).json
    assert states == [{"Prefix": "a", "State": "full"}]
    secret = (await acl_client.token('key "b" { policy = "read" }'))["SecretID"]
    assert (await acl_client.request("GET", delays, secret=secret)).json == []
    assert (await acl_client.request("GET", quotas, secret=secret)).status == 403


async def test_previews_are_truncated_and_omit_hidden_keys(acl_client):
    for key in ("a", "b"):
        await acl_client.request("PUT", f"/v1/kv/{key}", b"x" * 1000)
    body = b'["a", "b", "missing"]'
    assert len((await acl_client.request("POST", "/ui/api/previews", body)).json) == 2
    token = await acl_client.token('key "a" { policy = "read" }')
    (found,) = (await acl_client.request("POST", "/ui/api/previews", body, token["SecretID"])).json
    assert (found["Key"], found["Size"], b64decode(found["Preview"])) == ("a", 1000, b"x" * 120)


async def test_permissions_are_checked_for_a_name_or_a_prefix(acl_client):
    token = await acl_client.token("""
        key_prefix "a/" { policy = "write" } key "a/b:c" { policy = "read" }
        service_prefix "" { policy = "read" } operator = "read"
    """)
    expected = {
        "key:write:one:a/x": True, "key:write:one:a/b:c": False, "key:read:all:a/": True,
        "key:write:all:a/": False, "key:write:any:": True, "key:write:any:a/x/": True,
        "key:read:any:b/": False, "service:read:all:": True, "node:read:all:": False,
        "operator:read:one:": True, "operator:write:one:": False,
    }  # fmt: skip
    body = json.dumps(list(expected)).encode()
    response = await acl_client.request("POST", "/ui/api/permissions", body, token["SecretID"])
    assert response.json == {"ACLs": True, "Rights": ANY, "Allowed": list(expected.values())}
    assert (await acl_client.request("POST", "/ui/api/permissions", body, "unknown")).status == 403
    response = await acl_client.request("POST", "/ui/api/permissions", body)  # the management token
    assert response.json == {"ACLs": True, "Rights": ANY, "Allowed": [True] * len(expected)}


async def test_rights_differ_only_if_the_rules_do(acl_client):
    async def rights(rules: str) -> str:
        secret = (await acl_client.token(rules))["SecretID"]
        response = await acl_client.request("POST", "/ui/api/permissions", b"[]", secret)
        return response.json["Rights"]

    one, other = 'key "a" { policy = "read" }', 'key "b" { policy = "read" }'
    assert await rights(f"{one} {other}") == await rights(f"{other} {one}")
    variants = (one, other, one.replace("read", "write"), one.replace("key", "key_prefix"))
    assert len({await rights(rules) for rules in variants}) == len(variants)


async def test_folders_are_the_writable_prefixes_of_each_token(acl_client):
    for policy, expected in (("write", ["a/"]), ("read", [])):
        token = await acl_client.token(f'key_prefix "a/" {{ policy = "{policy}" }}')
        response = await acl_client.request("GET", "/ui/api/folders", b"", token["SecretID"])
        assert response.json == expected
    assert (await acl_client.request("GET", "/ui/api/folders")).json == [""]


async def test_invalid_bodies_are_rejected(start: Start):
    node = await start()
    for body in (b"", b"{}", b"[1]", b'["\\ud800"]', json.dumps(["a"] * 201).encode()):
        assert (await node.request("POST", "/ui/api/previews", body)).status == 400
    for body in (b'["key"]', b'["door:read:one:"]', b'["key:read:some:"]'):
        assert (await node.request("POST", "/ui/api/permissions", body)).status == 400
    response = await node.request("POST", "/ui/api/permissions", b'["acl:write:one:"]')
    assert response.json == {"ACLs": False, "Rights": "", "Allowed": [True]}


async def test_other_work_runs_between_permission_checks(start: Start, monkeypatch):
    """Each check may scan all rules of a large policy."""
    node = await start(acl_enabled=True, list_budget_s=0.0)
    loop, iterations, seen = asyncio.get_running_loop(), [], []

    def check(*_) -> bool:
        seen.append(len(iterations))
        loop.call_soon(iterations.append, None)
        return True

    monkeypatch.setitem(ui_api._SCOPES, "any", check)
    body = json.dumps(["key:write:any:"] * 20).encode()
    response = await node.request("POST", "/ui/api/permissions", body)
    assert response.json == {"ACLs": True, "Rights": ANY, "Allowed": [True] * 20}
    assert len(set(seen)) > 1
