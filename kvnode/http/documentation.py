"""Generates ``docs/reference/routes.md`` from the route declarations.

``python -m kvnode.http.documentation`` prints the page. A test fails if the committed page is out of
date.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import Any, cast

from prometheus_client import CollectorRegistry

from kvnode.http import openapi
from kvnode.http.context import HttpContext, HttpSettings
from kvnode.http.listing.response_cache import ResponseCache
from kvnode.http.routes.table import build_routes
from kvnode.net.error_codes import DESCRIPTIONS, ERROR_HEADER

_INTRODUCTION = """\
# Routes

*Generated from the route declarations by `python -m kvnode.http.documentation > docs/reference/routes.md`.
A test fails if this page is out of date.*

The [HTTP API reference](api.md) explains the routes and their responses. `GET /openapi.json` returns this
list as an OpenAPI document, with the schemas of request and response bodies.
"""

_ERROR_CODES = f"""
## Error codes

Every response with a status of 400 or above has an `{ERROR_HEADER}` header. Match on its code instead of
the status or the message: under `/v1` those follow Consul, which reports most errors with 500.

**A failed write has changed nothing, unless its code is `outcome_unknown` or `already_applied`.** Later
versions may add codes. Treat an unrecognized code, or an error without the header (from a proxy, for
example), like `outcome_unknown`.

| Code | Meaning |
|---|---|
"""


def document() -> dict[str, Any]:
    """Return the OpenAPI document that a node serves at ``/openapi.json``."""
    nothing = cast("Any", None)  # no handler is called
    context = HttpContext(replica=nothing, settings=HttpSettings(node_name=""))
    return openapi.describe(build_routes(context, ResponseCache(), CollectorRegistry()))


def lines() -> Iterator[str]:
    """Return the page's lines."""
    yield from _INTRODUCTION.splitlines()
    used_by: dict[tuple[str, str], list[str]] = {}
    yield from ("", "| Request | Description | Parameters |", "|---|---|---|")
    for path, operations in document()["paths"].items():
        display_path = path.replace("{", "<").replace("}", ">")
        for method, operation in operations.items():
            if method == "parameters":
                continue
            request = f"`{method.upper()} {display_path}`"
            names = []
            for parameter in operation["parameters"]:
                names.append(f"`{parameter['name']}`")
                users = used_by.setdefault((parameter["name"], parameter["description"]), [])
                users.append(request)
            yield f"| {request} | {operation['summary']} | {', '.join(names)} |"
    yield from ("", "## Parameters", "", "| Parameter | Description | Used by |", "|---|---|---|")
    for (name, description), requests in sorted(used_by.items()):
        where = ", ".join(requests) if len(requests) < 5 else f"{len(requests)} routes"
        yield f"| `{name}` | {description} | {where} |"
    yield from _ERROR_CODES.splitlines()
    for code, description in DESCRIPTIONS.items():
        yield f"| `{code}` | {description} |"


def main() -> None:
    """Print the page."""
    sys.stdout.write("\n".join(lines()) + "\n")


if __name__ == "__main__":
    main()
