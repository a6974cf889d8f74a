"""Serves ``/openapi.json``, which merges the route declarations with the schemas in ``openapi.json``."""

from __future__ import annotations

import functools
import json
import re
from collections.abc import Iterable
from importlib import resources
from typing import Any

from kvnode.http.messages import JSON_TYPE, Response, dump_json
from kvnode.http.route_permissions import no_permission
from kvnode.http.router import Group, Route


def describe(routes: Iterable[Route]) -> dict[str, Any]:
    """Return the OpenAPI document for the routes."""
    file = resources.files("kvnode.http").joinpath("openapi.json")
    document: dict[str, Any] = json.loads(file.read_bytes())
    declared = {(route.path, route.method.lower()): route for route in routes}
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            if method != "parameters":
                route = declared[re.sub(r"\{\w+\}", "", path), method]
                operation["summary"] = summary_of(route)
                operation["parameters"] = [one.describe() for one in route.parameters]
    return document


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
