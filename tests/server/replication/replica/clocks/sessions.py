"""Creates and renews sessions in a cluster on virtual time."""

from typing import Any

from kvnode.server.core.store.commands.sessions import SessionCreate
from kvnode.server.core.store.encoding.records import RELEASE
from tests.support.cluster import Completion, Machine, SimulatedCluster

A = "aaaaaaaa-0c4d-4a44-8e0e-5d6f3f1f0a77"
B = "bbbbbbbb-0c4d-4a44-8e0e-5d6f3f1f0a77"
SECOND = 10**9


def create(
    who: str, ttl_s: float = 10.0, delay_s: float = 15.0, node: str = "n0", **members: Any
) -> SessionCreate:
    ttl_ns = int(ttl_s * SECOND)
    command = SessionCreate(
        who, "", node, int(delay_s * SECOND), RELEASE, f"{ttl_s}s", ttl_ns, ("serfHealth",), ()
    )
    return command._replace(**members)


def done(cluster: SimulatedCluster, responses: Completion) -> Any:
    cluster.until(lambda: responses.calls)
    assert responses.error is None, responses.error
    return responses.value


def submit(cluster: SimulatedCluster, machine: Machine, command: Any) -> Any:
    return done(cluster, machine.submit(command)).value


def renew(machine: Machine, who: str) -> Completion:
    completion = Completion()
    machine.replica.renew_session(who, completion)
    return completion
