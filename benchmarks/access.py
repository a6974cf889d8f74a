"""Measure the cost of ACLs for puts and gets: disabled, with one policy, and with 1,000 policies.

    python benchmarks/access.py [--rounds 3]

Two three-node clusters run, one with ACLs enabled. Each round measures every case. The result is the
CPU time of all nodes per request, which other load on the machine barely affects.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from statistics import median
from urllib.request import Request, urlopen

if __name__ == "__main__":  # make the package importable when run as a script
    sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.loader import load
from benchmarks.rounds import progress
from benchmarks.systems import ROOT, Kvnode, running

_MANAGEMENT = "11111111-1111-4111-8111-111111111111"
_REQUESTS = 5_000
_POLICIES = 1_000
_TIMEOUT_S = 120.0


class AclKvnode(Kvnode):
    """A cluster with ACLs enabled and a default policy of deny."""

    def _argv(self, node: int) -> Sequence[str]:
        rules = ("--acl-enabled", "--acl-default-policy=deny", "--acl-audit=off")
        return [*super()._argv(node), *rules, f"--acl-initial-management={_MANAGEMENT}"]


def create_acl_object(cluster: Kvnode, what: str, **fields: object) -> dict[str, str]:
    url = f"{cluster.url(cluster.leader())}/v1/acl/{what}"
    request = Request(
        url, json.dumps(fields).encode(), {"X-Consul-Token": _MANAGEMENT}, method="PUT"
    )
    with urlopen(request, timeout=30) as response:
        found: dict[str, str] = json.load(response)
        return found


def token(cluster: Kvnode, policies: int) -> str:
    """Create a token with ``policies`` policies and return its secret. One policy covers the measured
    keys.
    """
    links = []
    for number in range(policies):
        prefix = "k/" if not number else f"other-{number}/"
        rules = f'key_prefix "{prefix}" {{ policy = "write" }}'
        made = create_acl_object(cluster, "policy", Name=f"p{policies}-{number}", Rules=rules)
        links.append({"ID": made["ID"]})
    return create_acl_object(cluster, "token", Policies=links)["SecretID"]


def requests(method: str, secret: str) -> Iterator[bytes]:
    shown = f"X-Consul-Token: {secret}\r\n" if secret else ""
    body = b"x" * 100 if method == "PUT" else b""
    for number in range(_REQUESTS):
        head = f"{method} /v1/kv/k/{number % 1000} HTTP/1.1\r\nHost: x\r\n{shown}"
        yield head.encode() + b"Content-Length: %d\r\n\r\n%b" % (len(body), body)


def cost_us(cluster: Kvnode, method: str, secret: str) -> float:
    proof = "true" if method == "PUT" else "ModifyIndex"
    before = sum(cluster.cpu_s())
    load(
        cluster.http_ports[cluster.leader()], requests(method, secret), proof, timeout_s=_TIMEOUT_S
    )
    return (sum(cluster.cpu_s()) - before) / _REQUESTS * 1e6


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args(argv)
    folder = ROOT / ".cache/bench"
    with running(Kvnode, folder) as plain, running(AclKvnode, folder) as with_acls:
        cases = {
            "no rules": (plain, ""),
            "one policy": (with_acls, token(with_acls, 1)),
            f"{_POLICIES} policies": (with_acls, token(with_acls, _POLICIES)),
        }
        found: dict[tuple[str, str], list[float]] = {}
        for number in range(options.rounds + 1):
            for name, (cluster, secret) in cases.items():
                for method in ("PUT", "GET"):
                    cost = cost_us(cluster, method, secret)
                    if number:  # the first round is a warm-up
                        found.setdefault((name, method), []).append(cost)
            progress(f"round {number} of {options.rounds}")
    print("| rules | put, CPU µs | get, CPU µs |\n|---|---:|---:|")
    for name in cases:
        put, get = (median(found[name, method]) for method in ("PUT", "GET"))
        print(f"| {name} | {put:.0f} | {get:.0f} |")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
