"""A Deployment that was written for Consul's agents reaches the cluster through an ExternalName."""

import json
import uuid
from typing import Any

import pytest

from tests.suites.deployment.live.cluster import (
    IMAGE,
    PATIENCE_S,
    RESTRICTED,
    SET,
    UPGRADE,
    Namespace,
    until,
)
from tests.support.deployment.agent_clients import rollout

pytestmark = [pytest.mark.integration, pytest.mark.timeout(3600)]


class Deployment:
    """A ``rollout.Application`` that connects to ``consul``."""

    def __init__(self, kv: Namespace) -> None:
        self._kv = kv

    def roll_out(self, *kinds: str) -> dict[str, str]:
        program = rollout.PROGRAM.read_text()
        container = {
            "name": "app", "image": IMAGE, "securityContext": RESTRICTED, "workingDir": "/tmp",
            "command": ["python3", "-c", program, "http://consul:8500", "$(NAME)", "$(IP)", *kinds],
            "env": [
                {"name": "NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
                {"name": "IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}},
            ],
            "startupProbe": {
                "exec": {"command": ["test", "-e", "ready"]},
                "periodSeconds": 1, "timeoutSeconds": PATIENCE_S, "failureThreshold": PATIENCE_S,
            },
        }  # fmt: skip
        # A changed annotation is also how `kubectl rollout restart` replaces the pods.
        metadata = {"labels": {"app": "app"}, "annotations": {"rollout": uuid.uuid4().hex}}
        spec = {
            "replicas": rollout.REPLICAS,
            "selector": {"matchLabels": metadata["labels"]},
            "template": {"metadata": metadata, "spec": {"containers": [container]}},
        }
        self._kv.apply(
            {
                "apiVersion": "apps/v1",
                "kind": "Deployment",
                "metadata": {"name": "app"},
                "spec": spec,
            }
        )
        self._kv.sh("kubectl rollout status deployment app")
        until(lambda: len(self._pods()) == rollout.REPLICAS, "the exit of the old pods")
        return {pod["metadata"]["name"]: pod["status"]["podIP"] for pod in self._pods()}

    def log(self, name: str) -> str:
        return self._kv.sh(f"kubectl logs {name}")

    def read(self, path: str) -> Any:
        address = self._kv.get(f"service {SET}")["spec"]["clusterIP"]
        return json.loads(self._kv.sh(f"curl --fail '{address}:8500{path}'"))

    def status(self) -> str:
        return self._kv.kvnode(f"status --timeout {PATIENCE_S}")

    def _pods(self) -> Any:
        return self._kv.get("pods -l app=app")["items"]


@pytest.mark.gate
def test_clients_survive_a_rolling_update_under_an_alias(kv: Namespace) -> None:
    kv.sh("helm install kv helm/kvnode --wait --set acl.enabled=false")  # the clients have no token
    target = f"{SET}.{kv.name}.svc.cluster.local"
    kv.sh(f"kubectl create service externalname consul --external-name {target}")
    deployment = Deployment(kv)
    deployment.roll_out("unlisted-alias")
    rollout.await_finding(deployment, "consul:8500", "extraClusterHosts={consul}")
    print(deployment.status())

    kv.sh(f"{UPGRADE} --set 'extraClusterHosts={{consul}}' --set settings.direct_clients=true")
    kv.await_members(3)
    rollout.check_rolling_update(deployment, is_direct=True)
    assert "extraClusterHosts" not in deployment.status()
