"""Differential tests that send the same requests to Consul and to kvnode and compare the responses.

They are skipped unless ``CONSUL_BIN`` is set or ``consul`` is on the path (``benchmarks/download.sh consul``
downloads it). Indexes are renumbered in order of first appearance, so that only their relations matter.
``wanted_difference`` lists the intentional differences.
"""

import random
from collections.abc import Iterator

import pytest

from tests.suites.conformance.comparison import Side
from tests.support.http.wire import Response, Wire
from tests.support.tiers import soak

pytestmark = pytest.mark.integration

KEYS = ["a", "a/", "a/b", "a/b/c", "ab", "b", "ç", "sp ace", "<&>", "z/y/x"]
VALUES = [b"", b"1", b"2", b"<html>&", bytes(range(256)), "ç".encode()]


def wanted_difference(
    method: str, target: str, theirs: Response, mine: Response, trees: list[str]
) -> bool:
    """Whether a difference is intentional. ``trees`` are the paths that were deleted with ``recurse``."""
    path = target.partition("?")[0]
    if any(path != tree and path.startswith(tree) for tree in trees) and (
        (theirs.status, theirs.body) == (mine.status, mine.body) == (404, b"")
    ):
        return True  # the index of a list inside a deleted tree never decreases (store.reads)
    if method == "POST" and path.startswith("/v1/kv"):
        return True  # treated as PUT
    if theirs.status == 301 and mine.status == 307:
        return True  # our redirect preserves the body
    if theirs.status == mine.status == 413:
        return True  # the messages link to different pages
    if theirs.status == mine.status == 400 and theirs.body + b"\n" == mine.body:
        return True  # a newline after "Conflicting flags", which 1.8.7 does not send
    # Consul 1.10 introduced these responses to OPTIONS and to unknown paths.
    return theirs.status == mine.status == 404 and not path.startswith("/v1/kv")


def requests(seed: int, count: int) -> Iterator[tuple[str, str, bytes]]:
    """Generate random requests, most of them valid."""
    rng = random.Random(seed)
    quoted = {"ç": "%C3%A7", "sp ace": "sp%20ace", "<&>": "%3C&%3E"}
    reads = [
        "",
        "raw",
        "recurse",
        "keys",
        "keys&separator=/",
        "keys&seperator=b",
        "pretty",
        "stale",
    ]
    reads += [
        "consistent",
        "recurse&pretty",
        "keys&pretty",
        "recurse&raw",
        "index=0&wait=1s",
        "dc=dc1",
    ]
    reads += [
        "dc=x",
        "index=x",
        "wait=1",
        "stale&consistent",
        "max_stale=x",
        "ns=a",
        "keys&separator=",
    ]
    writes = [
        "",
        "flags=1",
        "flags=18446744073709551615",
        "flags=x",
        "cas=0",
        "cas=1",
        "cas=x",
        "cas=",
    ]
    writes += [
        "cas=@a",
        "cas=@b",
        "cas=0&flags=3",
        "acquire=",
        "acquire=x",
        "release=",
        "release=x",
    ]
    writes += ["cas=1&acquire=y", "acquire=6f1c2c1e-8a2b-4c37-9d55-0f9a6f0f8f11", "pretty", "dc=x"]
    deletes = [
        "",
        "recurse",
        "cas=0",
        "cas=1",
        "cas=@a",
        "cas=@b",
        "cas=x",
        "recurse&cas=1",
        "pretty",
    ]
    for _ in range(count):
        key = rng.choice(KEYS)
        path = "/v1/kv/" + quoted.get(key, key)
        if rng.random() < 0.1:
            path = "/v1/kv/"
        match rng.choices(["GET", "PUT", "DELETE", "odd"], [8, 6, 2, 1])[0]:
            case "GET":
                yield "GET", f"{path}?{rng.choice(reads)}", b""
            case "PUT":
                yield "PUT", f"{path}?{rng.choice(writes)}", rng.choice(VALUES)
            case "DELETE":
                yield "DELETE", f"{path}?{rng.choice(deletes)}", b""
            case _:
                odd = [
                    ("OPTIONS", path),
                    ("HEAD", path),
                    ("PATCH", path),
                    ("GET", "/v1/kv"),
                    ("GET", path + "//x"),
                    ("GET", path + "/./x?raw"),
                    ("PUT", path + "//x"),
                    ("GET", "/v1/kv/%00"),
                    ("GET", "/v1/kv/a%2Fb"),
                    ("GET", "/v1/kv/a%252Fb"),
                ]
                yield (*rng.choice(odd), b"")


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("seed", [0, 1, *soak(*range(2, 4))])
async def test_random_requests_get_the_same_responses(consul: Wire, ours: Wire, seed: int) -> None:
    sides = [Side(Wire(consul.host, consul.port)), Side(ours)]
    for side in sides:
        await side.wire("DELETE", "/v1/kv/?recurse")
        await side.wire("PUT", "/v1/kv/start", b"1")
    differences = []
    trees: list[str] = []
    for method, target, body in requests(seed, 3000):
        known = [len(side.names) for side in sides]
        (theirs, a), (mine, b) = [await side.request(method, target, body) for side in sides]
        # Two different indexes get the same name if both are new.
        if wanted_difference(method, target, theirs, mine, trees):
            for side, count in zip(sides, known, strict=True):
                side.forget_names_above(count)
        elif a != b:
            differences.append(f"{method} {target} {body[:10]!r}\n  consul {a}\n  kvnode {b}")
        if method == "DELETE" and target.endswith("?recurse"):
            trees.append(target.partition("?")[0])
        if method == "PUT" and theirs.body == b"true":
            for side in sides:
                name = target.split("?")[0].removeprefix("/v1/kv/")
                response = await side.wire("GET", f"/v1/kv/{name}")
                side.current[name] = response.json[0]["ModifyIndex"]
    await sides[0].wire.close()
    assert not differences, f"{len(differences)} differences\n" + "\n".join(differences[:10])
