"""Serves ``/openapi.json``, which merges the route declarations with the schemas in ``openapi.json``.

The document is written for client generators, which turn a union into a wrapper that is always true or
silently empty. A response therefore describes only its usual body. The others are in its ``x-variants``,
which generators ignore, under the parameter or the path suffix that selects them.
"""

import functools
import json
import re
from collections.abc import Iterable
from importlib import resources
from typing import Any

from kvnode.server.api.http.messages import JSON_TYPE, Response, dump_json
from kvnode.server.api.http.route_permissions import no_permission
from kvnode.server.api.http.router import Group, Route


def describe(routes: Iterable[Route]) -> dict[str, Any]:
    """Return the OpenAPI document for the routes."""
    file = resources.files("kvnode.server.api.http").joinpath("openapi.json")
    document: dict[str, Any] = json.loads(file.read_bytes(), object_hook=_with_width)
    declared = {(route.path, route.method.lower()): route for route in routes}
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            if method != "parameters":
                route = declared[re.sub(r"\{\w+\}", "", path), method]
                operation["summary"] = summary_of(route)
                operation["parameters"] = [one.describe() for one in route.parameters]
                for parameter in operation["parameters"]:
                    parameter["schema"] = _with_width(parameter["schema"])
                _declare_index(operation)
    return document


def _with_width(schema: dict[str, Any]) -> dict[str, Any]:
    """Give an integer 64 bits. Generators assume 32, which indexes and durations exceed."""
    is_integer = schema.get("type") in ("integer", ["integer", "null"])
    return {**schema, "format": "int64"} if is_integer else schema


def _declare_index(operation: dict[str, Any]) -> None:
    """Add ``X-Consul-Index`` to the result of a blocking query."""
    if {"index", "wait"} <= {parameter["name"] for parameter in operation["parameters"]}:
        headers = operation["responses"]["200"].setdefault("headers", {})
        headers["X-Consul-Index"] = {"$ref": "#/components/headers/X-Consul-Index"}


def summary_of(route: Route) -> str:
    """Return a route's summary without the final period."""
    return (
        route.summary
        or (getattr(route.handler, "func", route.handler).__doc__ or "").partition("\n")[0]
    ).rstrip(".")


def with_openapi_route(routes: tuple[Route, ...]) -> tuple[Route, ...]:
    """Return the routes plus the ``/openapi.json`` route, which also describes itself."""

    @functools.cache  # built on first use, because it takes longer than the rest of the route table
    def respond() -> Response:
        return Response(200, JSON_TYPE, dump_json(describe(added)))

    def handler(_request: object) -> Response:
        """Read the OpenAPI description of this API."""
        return respond()

    own = Route("GET", "/openapi.json", handler, needs=no_permission, group=Group.OPERATIONS)
    added = (*routes, own._replace(before_acls=True))
    return added
