"""Each kind of client in ``replica.py`` survives a rolling update, or ``kvnode status`` names the cause."""

import time
from pathlib import Path
from typing import Any, Protocol

from tests.support.waiting import block_until

PROGRAM = Path(__file__).with_name("replica.py")
REPLICAS = 3
KINDS = (
    "ordinary", "one-member", "each-member", "maintenance", "shared-check", "shared-id", "no-address",
    "no-ttl", "own-check",
)  # fmt: skip


class Application(Protocol):
    """The replicas of ``PROGRAM`` on one platform, and the cluster that they use."""

    def roll_out(self, *kinds: str) -> dict[str, str]:
        """Replace each replica after its successor is ready, and return the new names and addresses."""

    def log(self, name: str) -> str:
        """Return the output of a running replica."""

    def read(self, path: str) -> Any:
        """Return the JSON response of the cluster to a GET request."""

    def status(self) -> str:
        """Return the output of ``kvnode status``, which must exit with 0."""


def await_finding(application: Application, *texts: str) -> None:
    """Wait until ``kvnode status`` contains all the texts."""
    began_at = time.monotonic()

    def is_reported() -> bool:
        output = " ".join(application.status().split())
        return all(text in output for text in texts)

    block_until(is_reported, lambda: f"{texts} in\n{application.status()}")
    print(f"status named {texts} after {time.monotonic() - began_at:.0f} s")


def check_rolling_update(application: Application, *, is_direct: bool) -> None:
    """Update the replicas once. ``is_direct`` means that the servers see their source addresses."""

    def addresses(service: str) -> list[str]:
        instances = application.read(f"/v1/health/service/{service}")
        return sorted(instance["Service"]["Address"] for instance in instances)

    def holders(kind: str) -> set[str]:
        pairs = application.read(f"/v1/kv/{kind}/?recurse")
        return {pair["Key"].partition("/")[2] for pair in pairs if pair.get("Session")}

    old = application.roll_out(*KINDS)
    new = application.roll_out(*KINDS)
    expected = sorted(new.values())
    block_until(lambda: all("round" in application.log(name) for name in new), "heartbeats")

    for kind in ("ordinary", "one-member", "each-member"):
        assert addresses(kind) == addresses(f"{kind}?passing") == expected, kind
    for kind in ("maintenance", "shared-check"):
        assert addresses(kind) == expected, kind
        assert addresses(f"{kind}?passing") == [], kind
    for kind in ("one-member", "own-check"):
        assert holders(kind) == set(new), kind
    assert holders("no-ttl") == {*old, *new}
    await_finding(application, "no-ttl/", "TTL")
    await_finding(application, 'service ID "shared-id-8080"')

    lines = [line for name in new for line in application.log(name).splitlines()]
    rejected = [line for line in lines if line != "round"]
    if is_direct:
        assert addresses("no-address") == addresses("no-address?passing") == expected
        assert addresses("shared-id") == addresses("shared-id?passing") == expected
        assert rejected == []
    else:
        assert addresses("no-address") == []
        await_finding(application, "direct_clients")
        causes = ("needs an Address", "no-address", "shared-id")
        assert all(any(cause in line for cause in causes) for line in rejected), rejected
    print(application.status())
