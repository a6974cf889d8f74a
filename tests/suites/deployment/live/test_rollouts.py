"""Wrong settings, and Helm's commands after something else has scaled the pods."""

import base64
import json

import pytest

from tests.suites.deployment.live.cluster import (
    CONTROL,
    SET,
    UPGRADE,
    Namespace,
    Writer,
    until,
    values_in,
)

pytestmark = [pytest.mark.integration, pytest.mark.timeout(3600)]
NO_WAIT = UPGRADE.removesuffix(" --wait")


def assert_wrong_setting_costs_one_pod(kv: Namespace) -> None:
    """Roll out a value that the schema accepts but a node rejects, and delete pod 0."""
    kv.sh(f"{NO_WAIT} --set settings.value_bytes_max=1Gi")
    logs = f"kubectl logs {SET}-2"
    until(lambda: "above the maximum" in kv.sh(logs, check=False), "the failed rollout")
    kv.sh(f"kubectl delete pod {SET}-0 --grace-period=5")
    until(lambda: "1/1" in kv.sh(f"kubectl get pod {SET}-0", check=False), "the recreated pod")
    assert kv.accepts_value(600_000), "pod 0 must have its earlier settings"


def test_wrong_setting_leaves_the_cluster_writable(kv: Namespace) -> None:
    values = "settings.value_bytes_max=1Mi,versionCheck.enabled=false"
    kv.sh(f"helm install kv helm/kvnode --wait --set {values}")
    writer = Writer(kv)
    assert_wrong_setting_costs_one_pod(kv)
    kv.sh("helm rollback kv")  # Helm 4's --wait can fail on the pod that is being replaced
    kv.sh(f"kubectl rollout status statefulset {SET}")
    kv.await_members(3)
    assert kv.accepts_value(600_000, f"{SET}-2")
    writer.stop()


def test_kustomize_patch_of_the_settings_fails_unless_the_pods_mount_them(kv: Namespace) -> None:
    """Kustomize silently ignores a patch whose target matches nothing."""
    patch = {
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": f"{SET}-settings"},
        "data": {"settings.json": json.dumps({"value_bytes_max": "1MiB"})},
    }  # fmt: skip
    target = {"kind": "ConfigMap", "name": f"{SET}-settings"}
    kustomization = {
        "resources": ["all.yaml"],
        "patches": [{"target": target, "patch": json.dumps(patch)}],
    }
    (kv.directory / "kustomization.yaml").write_text(json.dumps(kustomization))
    renderer = kv.directory / "render"
    renderer.write_text("#!/bin/sh\ncat > all.yaml && kubectl kustomize .\n")
    renderer.chmod(0o755)
    release = "kv helm/kvnode -n kv --set replicas=1,settings.log_level=debug"
    apply = f"helm template {release} | ./render | kubectl apply --dry-run=server -f -"
    upgrade = f"HELM=helm3; helm upgrade {release} --post-renderer ./render --wait"

    assert "duplicate of key present in binaryData" in kv.sh(apply, check=False)
    kv.sh(f"helm3 install {release}")
    (content,) = kv.get(f"configmap {SET}-settings")["binaryData"].values()
    assert b"debug" not in base64.b64decode(content)
    assert "duplicate of key present in binaryData" in kv.sh(upgrade, check=False)
    kv.sh(f"{upgrade} -f -", text=values_in("maintenance", "Settings"))
    kv.await_members(1)
    assert kv.accepts_value(600_000)


@pytest.mark.parametrize("helm", ["helm", "helm3"])
def test_rollback_keeps_the_autoscalers_count(kv: Namespace, helm: str) -> None:
    def count() -> int:
        return int(kv.get(f"statefulset {SET}-read")["spec"]["replicas"])

    values = "replicas=1,readReplicas.enabled=true,readReplicas.autoscaling.enabled=true"
    kv.sh(f"HELM={helm}; helm install kv helm/kvnode --set {values}; {NO_WAIT}")
    # There are no metrics, but the autoscaler enforces its minimum.
    kv.sh(f"HELM={helm}; {NO_WAIT} --set readReplicas.autoscaling.minReplicas=2")
    until(lambda: count() == 2, "the autoscaler")
    for command in ("helm rollback kv 2", NO_WAIT, "helm rollback kv 1"):
        kv.sh(f"HELM={helm}; {command}")
        assert count() == 2
    kv.await_members(1, readers=2)


@pytest.mark.parametrize("port", [8443, 16443])
def test_kubectl_scale_and_helm_test_with_another_api_port(kv: Namespace, port: int) -> None:
    """The port leads to the API server only if the NetworkPolicy allows it."""
    address = {"KUBERNETES_SERVICE_HOST": CONTROL, "KUBERNETES_SERVICE_PORT": port}
    values = {"extraEnv": [{"name": name, "value": value} for name, value in address.items()]}
    rule = f"PREROUTING -d {CONTROL} -p tcp --dport {port} -j REDIRECT --to-ports 6443"
    # The ACL Job would wait for the pods, which wait for the rule.
    kv.sh("helm install kv helm/kvnode --set acl.enabled=false -f -", text=json.dumps(values))
    rules = kv.get(f"networkpolicy {SET}")["spec"]["egress"]
    if any(
        {"port": port, "protocol": "TCP"} in each["ports"] for each in rules if "to" not in each
    ):
        kv.sh(f"iptables --wait -t nat --append {rule}")
    kv.await_members(3)
    for replicas in (1, 2):
        kv.sh(f"kubectl scale statefulset {SET} --replicas {replicas}")
        kv.await_members(replicas)
        pods = " ".join(f"{SET}-{ordinal}" for ordinal in range(replicas))
        assert f"returned the value: {pods}\n" in kv.sh("helm test kv --logs")
