"""The session and the services that some operations need, and the requests that create and remove them."""

import json
from collections.abc import Iterator
from math import ceil
from typing import Final, NamedTuple

from kvnode.cli.bench.plan import BenchPlan, Operation

NAME_PREFIX: Final = "kvnode-bench-"
_ADDRESS: Final = "192.0.2.1"
"""Reserved for documentation by RFC 5737."""
SERVICES: Final = 20
INSTANCES: Final = SERVICES * 10
_SESSION_MARGIN_S: Final = 600
_SESSION_TTL_MAX_S: Final = 86_400


class SetupRequest(NamedTuple):
    """A PUT request that is not measured."""

    path: str
    body: bytes


class Fixtures:
    """The names contain the ID of the run, so they cannot collide with existing data.

    Attributes:
        node: The catalog node that has all services of the run.
        session: The ID of the session, or empty until it has been created.
        may_have_node: Whether a registration may have created the catalog node.
    """

    def __init__(self, plan: BenchPlan, run_id: str, lifetime_s: float) -> None:
        """Determine the fixtures that the plan's mix needs for ``lifetime_s``."""
        operations = {operation for operation, weight in plan.mix.items() if weight}
        self.needs_session = bool(operations & {Operation.LOCK, Operation.RENEW})
        self.needs_services = bool(operations & {Operation.HEALTH, Operation.REGISTER})
        self.node = NAME_PREFIX + run_id
        self.session = ""
        self.may_have_node = False
        self._lifetime_s = lifetime_s

    def service(self, instance: int) -> str:
        """Return the name of the service that an instance belongs to."""
        return f"{self.node}-{instance % SERVICES}"

    def register_node(self) -> SetupRequest:
        """Return the request that registers the node without services."""
        body = {"Node": self.node, "Address": _ADDRESS}
        return SetupRequest("/v1/catalog/register", json.dumps(body).encode())

    def create_session(self, *, on_own_node: bool = False) -> SetupRequest:
        """Return the request for a session that survives node failures, and expires after a crashed run."""
        session: dict[str, object] = {"Name": self.node, "Checks": [], "LockDelay": "0s"}
        if on_own_node:
            session |= {"Node": self.node, "NodeChecks": []}
        if (ttl_s := ceil(self._lifetime_s) + _SESSION_MARGIN_S) <= _SESSION_TTL_MAX_S:
            session["TTL"] = f"{ttl_s}s"
        return SetupRequest("/v1/session/create", json.dumps(session).encode())

    def register(self, instance: int, output: str = "") -> SetupRequest:
        """Return the request that registers an instance, or with ``output`` only updates its check."""
        name = f"instance-{instance}"
        check = {"CheckID": name, "Name": "up", "ServiceID": name, "Status": "passing"}
        body: dict[str, object] = {"Node": self.node, "Check": check | {"Output": output}}
        if output:
            body["SkipNodeUpdate"] = True
        else:
            body["Address"] = _ADDRESS
            body["Service"] = {
                "ID": name,
                "Service": self.service(instance),
                "Port": 8000 + instance,
            }
        return SetupRequest("/v1/catalog/register", json.dumps(body).encode())

    def removals(self) -> Iterator[SetupRequest]:
        """Yield the requests that remove the fixtures."""
        if self.session:
            yield SetupRequest(f"/v1/session/destroy/{self.session}", b"")
        if self.may_have_node:
            yield SetupRequest("/v1/catalog/deregister", json.dumps({"Node": self.node}).encode())
