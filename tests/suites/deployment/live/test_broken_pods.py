"""Most pods are broken or stopped, or a wrong setting is about to break them."""

import pytest

from kvnode import __version__
from tests.suites.deployment.live.cluster import (
    SET,
    UPGRADE,
    WITHOUT_HOOKS,
    Namespace,
    Writer,
    edited,
    guide,
    until,
)

pytestmark = [pytest.mark.integration, pytest.mark.timeout(3600)]
NO_WAIT = UPGRADE.removesuffix(" --wait")


def follow_the_way_out(kv: Namespace, correction: str, diagnosis: str) -> None:
    """Run the manual's steps, and check that the first is not enough and that ``status`` gives the rest."""
    (commands,) = guide("Most pods are broken")
    upgrade, *rest = edited(commands, "resources.limits.memory=2Gi", correction).splitlines()
    broken = [kv.get(f"pod {SET}-{n}")["metadata"]["uid"] for n in (0, 1)]
    kv.sh(upgrade)

    def advice() -> str:
        output = kv.kvnode("status", f"{SET}-2", check=False)
        return output if "delete the broken pods together" in output else ""

    status = until(advice, "the advice of the corrected pod")
    print(status)
    assert diagnosis in status
    assert [kv.get(f"pod {SET}-{n}")["metadata"]["uid"] for n in (0, 1)] == broken
    kv.sh("\n".join(rest))
    kv.await_members(3)
    assert kv.get(f"statefulset {SET}")["status"]["updatedReplicas"] == 3


def test_first_install_with_a_wrong_image_is_repaired(kv: Namespace) -> None:
    kv.sh(
        f"helm install kv helm/kvnode --set image.tag=typo,image.pullPolicy=Never,{WITHOUT_HOOKS}"
    )
    until(lambda: kv.sh("kubectl get pods").count("ErrImage") == 3, "three pods without an image")
    follow_the_way_out(kv, f"image.tag={__version__}", "does not belong to a cluster yet")
    kv.kvnode("kv put repaired yes")


def test_first_install_with_a_wrong_image_stops_at_its_job(kv: Namespace) -> None:
    install = "command helm install kv helm/kvnode --timeout 20s --set image.tag=typo,replicas=1"
    assert "pre-install" in kv.sh(install, check=False)
    kv.sh(f"{UPGRADE} --set image.tag={__version__}")
    kv.kvnode(f"kv put --token {kv.app_token()} repaired yes")


def test_production_release_stops_and_survives_too_little_memory(kv: Namespace) -> None:
    kv.sh(guide("Production")[0])
    kv.kvnode("kv put kept yes")
    stop, start = guide("Stop and start")
    gone = "kubectl wait --for=delete pod -l app.kubernetes.io/component=server --timeout 5m"
    small = "--set resources.requests.memory=16Mi,resources.limits.memory=16Mi"
    policy = """--set-json 'acl.policies=[{"Name": "meanwhile", "Rules": ""}]'"""
    kv.sh(f"{stop.strip()} {policy}; {gone}")
    kv.sh(start)
    assert "meanwhile" in kv.kvnode("acl policy list")

    kv.sh(f"{stop.strip()} {small}; {gone}; {NO_WAIT} --no-hooks --set replicas=3")

    def are_out_of_memory() -> bool:
        pods = kv.get("pods -l app.kubernetes.io/component=server")["items"]
        return sum("OOMKilled" in str(pod["status"]) for pod in pods) == 3

    until(are_out_of_memory, "three pods that exceed their memory")
    follow_the_way_out(kv, "resources.limits.memory=2Gi", "Quorum is lost")
    assert kv.kvnode("kv get kept") == "yes"


def test_upgrade_check_rejects_a_wrong_setting_and_needs_no_quorum(kv: Namespace) -> None:
    kv.sh("helm install kv helm/kvnode --wait")
    writer = Writer(kv)
    wrong = f"{NO_WAIT} --set settings.value_bytes_max=1Gi"
    assert "above the maximum" in kv.sh(wrong, check=False)
    assert kv.get(f"statefulset {SET}")["metadata"]["generation"] == 1
    kv.sh(f"kubectl delete pod {SET}-1")
    kv.await_members(3)
    writer.stop()

    # Without their StatefulSet, the deleted pods return only after the check has passed.
    kv.sh(f"kubectl delete statefulset {SET} --cascade=orphan")
    kv.sh(f"kubectl delete pod {SET}-1 {SET}-2 --grace-period=1")
    assert "above the maximum" in kv.sh(wrong, check=False)
    kv.sh(f"{UPGRADE} --set settings.value_bytes_max=1Mi")
    kv.await_members(3)
    assert kv.accepts_value(600_000)
    writer.assert_present(f"{SET}-0")
