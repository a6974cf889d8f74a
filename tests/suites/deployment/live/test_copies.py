"""A copy of a running release's volumes, restored into another namespace, and a rejected successor."""

import json
import re

import pytest
import yaml

from tests.suites.deployment.live.cluster import (
    ROOT,
    SET,
    Namespace,
    Writer,
    blocks,
    section,
    until,
)

pytestmark = [pytest.mark.integration, pytest.mark.timeout(3600)]
PODS = [f"{SET}-{ordinal}" for ordinal in range(3)]
INSTALL = "helm install kv helm/kvnode"
TAKING_PART = {
    "node_started",
    "peer_connected",
    "became_pre_candidate",
    "granted_vote",
    "leader_known",
}
"""The log events of a node that serves or votes."""


def volume_path(namespace: Namespace, pod: str) -> str:
    volume = namespace.get(f"pvc data-{pod}")["spec"]["volumeName"]
    return str(namespace.get(f"pv {volume}")["spec"]["local"]["path"])


def restore_volume(source: Namespace, target: Namespace, pod: str) -> None:
    """Create a pod's claim in ``target``, with a crash-consistent copy of its volume in ``source``."""
    claim = source.get(f"pvc data-{pod}")
    # The annotation provisions the volume before a pod needs it.
    annotations = {"volume.kubernetes.io/selected-node": "node1"}
    labels = claim["metadata"]["labels"]
    target.apply({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": f"data-{pod}", "labels": labels, "annotations": annotations},
        "spec": {key: claim["spec"][key] for key in ("accessModes", "resources")},
    })  # fmt: skip
    until(lambda: target.get(f"pvc data-{pod}")["status"]["phase"] == "Bound", "the new volume")
    original, copy = volume_path(source, pod), volume_path(target, pod)
    source.sh(
        f"trap 'fsfreeze --unfreeze {original}' EXIT; fsfreeze --freeze {original}\n"
        f"cp --archive {original}/. {copy}"
    )


def restarts(namespace: Namespace) -> dict[str, int]:
    """Return the number of restarts of each pod that has a container, by UID."""
    return {
        pod["metadata"]["uid"]: container["restartCount"]
        for pod in namespace.get("pods")["items"]
        for container in pod["status"].get("containerStatuses", [])
    }


def test_copies_exit_and_the_original_keeps_serving(kv: Namespace, second: Namespace) -> None:
    kv.sh(f"{INSTALL} --wait")
    writer = Writer(kv)
    until(lambda: kv.kvnode("kv get w/3", check=False) == "x", "the first writes")
    for pod in PODS:
        restore_volume(kv, second, pod)
    # One original has restarted and moved since its snapshot.
    kv.sh(f"kubectl delete pod {SET}-2")
    kv.await_members(3)
    before = restarts(kv)

    for secret in kv.get("secrets -l app.kubernetes.io/managed-by=kvnode")["items"]:
        second.apply(secret | {"metadata": {"name": secret["metadata"]["name"]}})
    second.sh(f"{INSTALL} --no-hooks")  # the ACL Job would wait for the copies

    def have_exited_twice() -> bool:
        assert restarts(kv) == before
        for pod in second.get("pods")["items"]:
            if address := pod["status"].get("podIP"):
                url = f"{address}:8500/v1/kv"
                curl = f"curl -sf -m 2 -H X-Consul-Token:{kv.app_token()}"
                requests = f"{curl} -X PUT {url}/by-copy || {curl} '{url}/w/0?stale'"
                assert second.sh(f"{requests} || echo failed") == "failed\n"
        counts = restarts(second).values()
        return len(counts) == 3 and min(counts) >= 2

    until(have_exited_twice, "the exits of the copies")
    for pod in PODS:

        def last_run(pod: str = pod) -> str:
            log = second.sh(f"kubectl logs {pod}", check=False)
            return log if "node_cannot_start" in log else ""

        log = until(last_run, "the log of a copy that has exited")
        print(log)
        events = [json.loads(line) for line in log.splitlines()]
        assert "copy of" in events[-1]["error"]
        assert not TAKING_PART & {event["event"] for event in events}
    assert restarts(kv) == before
    assert kv.kvnode("status").startswith("Healthy")
    assert "by-copy" not in kv.kvnode("kv export")

    second.sh("helm uninstall kv --wait")
    kv.sh(f"kubectl delete pod {SET}-1 --force")
    kv.await_members(3)
    until(lambda: kv.kvnode("status", check=False).startswith("Healthy"), "a healthy cluster")
    writer.stop(f"{SET}-1")


def admit_successor(kv: Namespace, pod: str, data: str, step: int) -> None:
    """Replace a pod, mark its directory as if its predecessor still ran, and follow a step of the manual."""
    kv.sh(f"kubectl exec {pod} -- touch {data}/COPY")
    kv.sh(f"kubectl delete pod {pod}")
    commands = [
        block.replace(" -n kv", "")
        for block in blocks(section("operations/identity.md", "Start a successor"))
    ]
    last_line = commands[0].replace(f"{SET}-1", pod)
    (marker_id,) = until(
        lambda: re.findall(r"whose ID is (\w+)", kv.sh(last_line, check=False)), "the marker's ID"
    )
    kv.sh(commands[step].replace("=ID", f"={marker_id}"))
    until(
        lambda: "node_started" in kv.sh(f"kubectl logs {pod}", check=False), "the successor starts"
    )


def test_annotation_admits_a_successor_without_restarting_other_pods(kv: Namespace) -> None:
    kv.sh(f"{INSTALL} --wait")
    kv.kvnode("kv put k v")
    others = restarts(kv)
    del others[kv.get(f"pod {SET}-1")["metadata"]["uid"]]
    admit_successor(kv, f"{SET}-1", "/data", 1)
    until(lambda: kv.kvnode("status", check=False).startswith("Healthy"), "a healthy cluster")
    assert restarts(kv).items() >= others.items()


def test_variable_admits_a_successor_of_consuls_manifest(kv: Namespace) -> None:
    kv.sh(f"kubectl label namespace {kv.name} pod-security.kubernetes.io/enforce-")
    _, claim = yaml.safe_load_all((ROOT / "k8s/examples/consul/volume.yaml").read_text())
    del claim["spec"]["volumeName"], claim["spec"]["storageClassName"]  # there is no NFS server
    kv.apply(claim)
    kv.sh("kubectl apply -f k8s/examples/consul/consul.yaml")

    def is_healthy() -> bool:
        return kv.sh("kubectl exec consul-1 -- kvnode status", check=False).startswith("Healthy")

    until(is_healthy, "a healthy cluster")
    kv.sh("kubectl exec consul-1 -- consul kv put k v")
    admit_successor(kv, "consul-1", "/consul/data", 2)
    kv.await_ready("consul")
    until(is_healthy, "a healthy cluster after the rollout")
    assert kv.sh("kubectl exec consul-1 -- consul kv get k").strip() == "v"
