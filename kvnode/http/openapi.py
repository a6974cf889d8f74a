"""``/openapi.json``: what the routes declare, with the bodies and answers of the file of this name."""

from __future__ import annotations

import functools
import json
import re
from collections.abc import Iterable
from importlib import resources
from typing import Any

from kvnode.http.messages import JSON_TYPE, Response, dump_json
from kvnode.http.route_permissions import anybody
from kvnode.http.router import Route


def describe(routes: Iterable[Route]) -> dict[str, Any]:
    """Return the whole document."""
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
    """Return a route's summary, without a full stop."""
    return (
        route.summary
        or (getattr(route.handler, "func", route.handler).__doc__ or "").partition("\n")[0]
    ).rstrip(".")


def with_description(routes: tuple[Route, ...]) -> tuple[Route, ...]:
    """Add the route that describes them all, itself included."""

    @functools.cache  # made when it is first asked for: it takes longer than the rest of the table
    def response() -> Response:
        return Response(200, JSON_TYPE, dump_json(describe(added)))

    def answer(_request: object) -> Response:
        """Read this description."""
        return response()

    added = (*routes, Route("GET", "/openapi.json", answer, needs=anybody))
    return added
