"""Registrations and locks that arrive through the Service depend on no pod."""

import json
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.suites.deployment.live.cluster import PREVIOUS_CHART, SET, UPGRADE, Namespace, until
from tests.suites.deployment.live.rotation import Applications

pytestmark = [pytest.mark.integration, pytest.mark.timeout(3600)]
PENDING_S = 120
RULES = f"""
service "app" {{ policy = "write" }}
key_prefix "lock/" {{ policy = "write" }}
session_prefix "{SET}-" {{ policy = "write" }}
node_prefix "{SET}-" {{ policy = "read" }}
"""
"""A policy that names only the pods, and not the node that they share."""


@contextmanager
def rolling_restart(kv: Namespace) -> Iterator[None]:
    kv.sh(f"kubectl rollout restart statefulset {SET}")
    yield


@contextmanager
def drain(kv: Namespace) -> Iterator[None]:
    host = kv.get(f"pod {kv.leader()}")["spec"]["nodeName"]
    with kv.cordoned(host):
        own = f"--pod-selector test={kv.name}"  # the drain must spare the pods of concurrent tests
        kv.sh(f"kubectl drain {host} {own} --ignore-daemonsets --delete-emptydir-data")
    yield


@contextmanager
def scale_down(kv: Namespace) -> Iterator[None]:
    kv.sh(f"kubectl scale statefulset {SET} --replicas 3")
    yield


@contextmanager
def killed_leader(kv: Namespace) -> Iterator[None]:
    pod = kv.get(f"pod {kv.leader()}")
    container = pod["status"]["containerStatuses"][0]["containerID"].rpartition("/")[2]
    ctr = f"ctr --address /run/{pod['spec']['nodeName']}.sock --namespace k8s.io"
    kv.sh(f"{ctr} task kill --signal SIGKILL {container}")
    yield


@contextmanager
def pending_pod(kv: Namespace) -> Iterator[None]:
    pod = f"{SET}-1"
    with kv.unschedulable(pod):
        ends_at = time.monotonic() + PENDING_S
        yield
        until(lambda: time.monotonic() > ends_at, "the end of the absence")
        assert kv.get(f"pod {pod}")["status"]["phase"] == "Pending"
    # The scheduler would retry the Pending pod only after five minutes.
    kv.sh(f"kubectl delete pod {pod}")


def create_token(kv: Namespace) -> str:
    secret = str(uuid.uuid4())
    document = {
        "Policies": [{"Name": "app", "Rules": RULES}],
        "Tokens": [{"SecretID": secret, "Policies": [{"Name": "app"}]}],
    }
    kv.sh(f"kubectl exec -i {SET}-0 -- kvnode acl apply -", text=json.dumps(document))
    return secret


@pytest.mark.parametrize(
    "acl", ["false", pytest.param("true", marks=pytest.mark.gate)], ids=["open", "acls"]
)
def test_instances_and_locks_survive_the_loss_of_any_pod(kv: Namespace, acl: str) -> None:
    kv.sh(
        f"helm install kv {PREVIOUS_CHART} --wait --set acl.enabled={acl},podLabels.test={kv.name}"
    )
    with Applications(kv, create_token(kv) if acl == "true" else "") as applications:
        applications.start("old")
        applications.await_locks()
        kv.sh(UPGRADE)
        kv.await_members(3)
        finalized_at = applications.await_locks()
        kv.kvnode("operator upgrade finalize")
        applications.set_failing(False)
        kv.sh(f"kubectl scale statefulset {SET} --replicas 5")
        kv.await_members(5)
        applications.start("new")
        applications.await_locks()
        began_at = applications.set_failing(False)
        before, *later = applications.states()[finalized_at:]
        for state in later:
            assert before["locks"].items() <= state["locks"].items()
            assert {each for each in before["passing"] if "http" in each} <= set(state["passing"])

        steady = set(applications.instances("steady"))
        for disruption in (scale_down, rolling_restart, drain, killed_leader, pending_pod):
            with disruption(kv):
                failed_at = time.monotonic()
                applications.set_failing(True)
                elapsed_s = time.monotonic() - failed_at
                print(f"{disruption.__name__}: the failed instances left after {elapsed_s:.0f} s")
                recovered_at = applications.set_failing(False)
            kv.await_members(3)
            first, *states = applications.states()[began_at:]
            for state in states:
                assert steady <= set(state["passing"]), disruption.__name__
                assert state["locks"] == first["locks"], disruption.__name__
            assert applications.states()[recovered_at:] == [first], disruption.__name__

        applications.stop()
        applications.set_failing(False)
        applications.await_locks()
    assert "app" not in kv.kvnode("catalog services").split()
