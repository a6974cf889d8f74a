"""The rules that make ``/openapi.json`` usable for client generators."""

import re
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.http.openapi import DOCUMENT, OPERATIONS, check_json, variant_of
from tests.support.server import HttpNode


def objects(value: Any) -> Iterator[dict[str, Any]]:
    """Yield every JSON object that a generator reads."""
    if isinstance(value, dict):
        yield value
        value = [inner for name, inner in value.items() if name != "x-variants"]
    for inner in value if isinstance(value, list) else ():
        yield from objects(inner)


def types(schema: dict[str, Any]) -> set[str]:
    kind = schema.get("type")
    return {kind} if isinstance(kind, str) else set(kind) if isinstance(kind, list) else set()


def test_only_null_is_an_alternative_to_a_type() -> None:
    for each in objects(DOCUMENT):
        choices = each.get("oneOf", []) + each.get("anyOf", [])
        assert sum(choice != {"type": "null"} for choice in choices) <= 1, each
        assert len(types(each) - {"null"}) <= 1, each
        assert len(each.get("content", ())) <= 1, each


def test_models_and_request_bodies_are_not_nullable() -> None:
    bodies = [
        content["schema"]
        for operation in OPERATIONS.values()
        for content in operation.get("requestBody", {}).get("content", {}).values()
    ]
    for schema in (*bodies, *DOCUMENT["components"]["schemas"].values()):
        assert "null" not in types(schema), schema


def test_arrays_have_items_and_integers_have_64_bits() -> None:
    for each in objects(DOCUMENT):
        assert "array" not in types(each) or "items" in each, each
        assert "integer" not in types(each) or each["format"] == "int64", each


def test_bearer_token_is_optional() -> None:
    assert DOCUMENT["security"] == [{"token": []}, {}]
    assert DOCUMENT["components"]["securitySchemes"]["token"]["scheme"] == "bearer"


def test_false_is_offered_only_where_the_server_obeys_it() -> None:
    offered = {
        (method, parameter["name"])
        for (method, _), operation in OPERATIONS.items()
        for parameter in operation["parameters"]
        if types(parameter["schema"]) == {"boolean"} and parameter["schema"].get("enum") != [True]
    }
    reads = {"fold", "held", "ignore_case", "partial", "passing", "servers-only", "waiters"}
    writes = {"enable", "if-no-keys", "overwrite", "recurse", "replace-existing-checks"}
    assert {name for method, name in offered if method == "GET"} == reads
    assert {name for method, name in offered if method != "GET"} == writes


async def test_blocking_queries_declare_and_send_their_index(node: HttpNode) -> None:
    await node.request("PUT", "/kv/any", "1")
    checked = set()
    for (method, path), operation in OPERATIONS.items():
        if method == "GET" and {"index", "wait"} <= {
            each["name"] for each in operation["parameters"]
        }:
            assert "X-Consul-Index" in operation["responses"]["200"]["headers"], path
            response = await node.request("GET", re.sub(r"\{\w+\}", "any", path))
            if response.status == 200:
                assert "x-consul-index" in response.headers, path
                checked.add(path)
    assert {"/v1/kv/{key}", "/v1/session/list", "/v1/health/service/{service}"} <= checked


@pytest.mark.slow
async def test_every_variant_is_described_and_matches_its_own_schema(node: HttpNode) -> None:
    index = (await node.request("PUT", "/kv/a", "1")).kvnode_index
    await node.request_json("POST", "/v1/query", {"Name": "a", "Service": {"Service": "consul"}})
    queries = {
        "count": "keys&count",
        "partial": f"recurse&partial&as_of={index}",
        "add": "add=1",
        "write": f"write={index}",
    }
    for (method, path), operation in OPERATIONS.items():
        described = operation["responses"].get("200", {})
        for name, variant in described.get("x-variants", {}).items():
            assert f"`{name}`" in described["description"]
            suffix = name if name.startswith("/") else f"?{queries.get(name, name)}"
            url = re.sub(r"\{\w+\}", "a", path) + suffix
            response = await node.request(method, url)
            assert (response.status, variant_of(described, url)) == (200, name), url
            (media_type,) = variant["content"]
            assert response.headers["content-type"].startswith(media_type), url
            if media_type == "application/json":
                check_json(described, url, response.json)
