"""Generates large but well-formed request bodies from the OpenAPI description.

A body starts as a small valid example, so that it gets past the validation of required fields. Then up to
three places that the schema describes are inflated, which also produces products of sizes.
"""

import copy
import json
import random
from collections.abc import Iterator
from typing import Any, NamedTuple

from scripts import route_docs

Schema = dict[str, Any]
Path = tuple[str | int, ...]

BODY_BYTES = 500_000
"""Slightly less than the largest body that a node accepts by default."""
DOCUMENT = route_docs.document()
_COUNTS = (16, 64, 128, 256, 1024, 4096, 20_000, 60_000, BODY_BYTES)
"""Sizes at and beyond the limits. The most expensive body is usually the largest one that is accepted."""
_TEXTS = ("x", "é", "\x01", "${name.full}", r"\pL{40}", "(.*)", "1s")
_UNIQUE = ("CheckID", "Key")
"""Fields that get a different value in each copy of an array item."""


class Operation(NamedTuple):
    """A route that takes a JSON body."""

    method: str
    path: str
    schema: Schema
    example: Any = None
    """A valid body, if the schema needs a different one than the path usually does."""

    def __str__(self) -> str:
        return f"{self.method} {self.path}"


def operations() -> Iterator[Operation]:
    for path, methods in DOCUMENT["paths"].items():
        for method, described in methods.items():
            body = described.get("requestBody", {}) if method != "parameters" else {}
            if "application/json" in body.get("content", {}):
                yield Operation(method.upper(), path, body["content"]["application/json"]["schema"])


def places(schema: Schema, path: Path = ()) -> Iterator[tuple[Path, str]]:
    """Yield the path and the type of every value that a schema describes."""
    if "$ref" in schema:
        schema = DOCUMENT["components"]["schemas"][schema["$ref"].rpartition("/")[2]]
    kind = schema.get("type", "object")
    yield path, kind if isinstance(kind, str) else kind[0]
    for name, inner in schema.get("properties", {}).items():
        yield from places(inner, (*path, name))
    if isinstance(schema.get("additionalProperties"), dict):
        yield from places(schema["additionalProperties"], (*path, "key"))
    if "items" in schema:
        yield from places(schema["items"], (*path, 0))


def replaced(body: Any, path: Path, value: Any) -> Any:
    """Return a copy of a body with a value at a path. Missing containers are created."""
    if not path:
        return value
    step, rest = path[0], path[1:]
    if isinstance(step, int):
        items = body or [None]
        return [replaced(items[0], rest, value), *items[1:]]
    return {**(body or {}), step: replaced((body or {}).get(step), rest, value)}


def large_body(operation: Operation, example: Any, rng: random.Random) -> tuple[Any, str]:
    """Return an inflated copy of an example, and a description of it for failure messages."""
    large = [each for each in places(operation.schema) if each[1] in ("string", "array", "object")]
    containers = [each for each in large if each[1] != "string"]
    chosen = {rng.choice(large), *rng.choices(containers, k=rng.randrange(3))}
    body, description = copy.deepcopy(example), []
    # Inner values first, so that the copies of an outer array contain them.
    for left, (path, kind) in zip(
        range(len(chosen), 0, -1),
        sorted(chosen, key=lambda each: (-len(each[0]), str(each))),
        strict=True,
    ):
        bytes_max = (BODY_BYTES - len(json.dumps(body))) // left
        value = _inflated(_at(body, path), kind, rng.choice(_COUNTS), bytes_max, rng)
        body = replaced(body, path, value)
        description.append(f"{'.'.join(map(str, path))} x{len(value)}")
    return body, ", ".join(description)


def _at(body: Any, path: Path) -> Any:
    for step in path:
        if not body:
            return None
        body = body[0] if isinstance(step, int) else body.get(step)
    return body


def _inflated(value: Any, kind: str, count: int, bytes_max: int, rng: random.Random) -> Any:
    if kind == "string":
        text = rng.choice(_TEXTS)
        return text * min(count, bytes_max // (len(json.dumps(text)) - 2))
    if kind == "array":
        item = value[0] if value else "t"
        count = max(1, min(count, bytes_max // (len(json.dumps(item)) + 16)))
        return [_numbered(item, number) for number in range(count)]
    item = (value or {}).get("key", "v")
    count = min(count, bytes_max // (len(json.dumps(item)) + 14))
    return {**(value or {}), **{f"k{number}": item for number in range(count)}}


def _numbered(item: Any, number: int) -> Any:
    if not isinstance(item, dict):
        return item
    return {
        name: f"{value}{number}" if name in _UNIQUE else _numbered(value, number)
        for name, value in item.items()
    }
