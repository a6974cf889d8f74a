"""The parameter declarations of the KV routes."""

from itertools import combinations

from kvnode.server.api.http import HttpSettings
from kvnode.server.api.http.messages import Response
from tests.support.http.kv_requests import parse_kv

VERBS = ("acquire", "release", "add", "copy", "move")
CONFLICTS = {
    *combinations(VERBS, 2),
    ("acquire", "cas"), ("release", "cas"), ("cas", "if-index"), ("flags", "keep"),
    *[(verb, name) for verb in ("add", "copy", "move") for name in ("flags", "if-index", "keep")],
    ("add", "recurse"), ("add", "overwrite"), ("copy", "ttl"), ("move", "ttl"),
}  # fmt: skip


def conflicts(first: str, second: str) -> bool:
    parsed = parse_kv("PUT", b"/v1/kv/k", f"{first}=1&{second}=1".encode(), b"", HttpSettings())
    return isinstance(parsed, Response) and parsed.body.startswith(b"Conflicting flags: ")


def test_only_parameters_that_exclude_each_other_conflict() -> None:
    names = (*VERBS, "cas", "flags", "if-index", "keep", "ttl", "recurse", "overwrite")
    assert {pair for pair in combinations(names, 2) if conflicts(*pair)} == CONFLICTS
