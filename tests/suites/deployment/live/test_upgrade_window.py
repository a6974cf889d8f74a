"""Upgrades from the previous release, and from clusters below its feature level."""

import json
from typing import Any

import pytest

from kvnode import __version__
from kvnode.server.core.feature_levels import LEVEL, LEVEL_FLOOR
from tests.suites.deployment.live.cluster import (
    BELOW_FLOOR_TAG,
    PREVIOUS_CHART,
    PREVIOUS_TAG,
    SET,
    UPGRADE,
    Namespace,
    Writer,
    blocks,
    edited,
    guide,
    until,
)

pytestmark = [pytest.mark.integration, pytest.mark.timeout(3600)]
INSTALL = f"helm install kv {PREVIOUS_CHART} --set acl.enabled=false --wait"
INSTALL_OLD = f"{INSTALL} --set image.tag={BELOW_FLOOR_TAG}"
NEW_IMAGE = f"--set image.tag={__version__}"
SECURED = "--set acl.enabled=true,tls.enabled=true,tls.source=generated"


def versions(kv: Namespace) -> set[str]:
    return {member["version"] for member in json.loads(kv.kvnode("members --output json"))}


def level(kv: Namespace) -> int:
    return int(json.loads(kv.kvnode("operator upgrade status --output json"))["level"])


def rejection(kv: Namespace, command: str) -> str:
    """Run an upgrade that must fail without changing a pod, and return the log of the check."""

    def state() -> list[Any]:
        objects = kv.get("statefulsets,pods -l 'app.kubernetes.io/component in (server,reader)'")
        return [(each["metadata"]["uid"], each["spec"]) for each in objects["items"]]

    before = state()
    output = kv.sh(command, check=False)
    assert "pre-upgrade hooks failed" in output
    assert state() == before
    log = kv.sh(f"kubectl logs job/{SET}-upgrade-check")
    print(output, log)
    assert "No pod was changed" in log
    return log


def follow(kv: Namespace, log: str, helm: str = "helm") -> None:
    """Run the procedure in the check's log, with the current image."""
    (commands,) = blocks(log)
    commands = edited(commands, "--set replicas=0", f"--set replicas=0 {NEW_IMAGE}")
    kv.sh(f"HELM={helm}\n{commands}")


def secured_writer(kv: Namespace) -> Writer:
    kv.sh(guide("TLS and the peer secret")[1])
    return Writer(kv, kv.secret(f"{SET}-acl", "management"), "ca.crt")


def test_release_rolls_from_the_previous_one_and_back(kv: Namespace) -> None:
    kv.sh(INSTALL)
    writer = Writer(kv)
    for command, version in ((UPGRADE, __version__), ("helm rollback kv --wait", PREVIOUS_TAG)):
        kv.sh(command)
        kv.await_members(3)
        assert versions(kv) == {version}
    writer.stop()


def test_older_release_is_stopped_and_then_upgraded_on_its_volumes(kv: Namespace) -> None:
    values = "readReplicas.enabled=true,persistence.perPod.retention.whenScaled=Delete"
    kv.sh(f"{INSTALL_OLD} {SECURED} --set {values}")
    kv.await_members(3, readers=1)
    writer = secured_writer(kv)
    assert "The image is older than the chart" in rejection(kv, UPGRADE)
    reusing = UPGRADE.replace("reset-then-", "")
    follow(kv, rejection(kv, f"{reusing} {NEW_IMAGE}"))
    kv.await_members(3, readers=1)
    assert versions(kv) == {__version__}
    assert level(kv) >= LEVEL_FLOOR
    writer.stop()


def test_older_ephemeral_release_is_stopped_and_then_restored(kv: Namespace) -> None:
    kv.sh(f"HELM=helm3; {INSTALL_OLD} {SECURED} --set persistence.mode=ephemeral")
    writer = secured_writer(kv)
    log = rejection(kv, f"HELM=helm3; {UPGRADE} {NEW_IMAGE}")
    assert "DELETES THE DATA" in log
    writer.stop()
    follow(kv, log, "helm3")
    kv.await_members(3)
    assert versions(kv) == {__version__}
    writer.assert_present(f"{SET}-2")


def test_unfinalized_release_is_stopped_until_it_is_finalized(kv: Namespace) -> None:
    kv.sh(f"{INSTALL_OLD} --set replicas=1")
    writer = Writer(kv)
    kv.sh(edited(UPGRADE, "helm/kvnode", f"{PREVIOUS_CHART} --set image.tag={PREVIOUS_TAG}"))
    kv.await_members(1)
    (finalize,) = blocks(rejection(kv, f"{UPGRADE} {NEW_IMAGE}"))
    kv.sh(f"{finalize}{UPGRADE} {NEW_IMAGE}")
    kv.await_members(1)
    assert versions(kv) == {__version__}
    writer.stop()


def test_upgrade_repairs_a_release_whose_pods_do_not_start(kv: Namespace) -> None:
    kv.sh(
        f"{INSTALL.removesuffix(' --wait')} --set replicas=1,image.tag=typo,peerSecret.generate=false"
    )
    until(lambda: "Image" in kv.sh(f"kubectl get pod {SET}-0", check=False), "the failed pull")
    kv.sh(f"{UPGRADE.removesuffix(' --wait')} {NEW_IMAGE}")
    kv.await_members(1)


def argo_hook(kv: Namespace, options: str) -> tuple[bool, str]:
    """Run the check as Argo CD renders it, without ``lookup``. Return whether it passed, and its log."""
    only = "--api-versions apps/v1/StatefulSet --show-only templates/upgrade-check.yaml"
    job = f"job/{SET}-upgrade-check"
    kv.sh(f"kubectl delete --ignore-not-found --cascade=foreground {job}")
    kv.sh(f"helm template kv helm/kvnode -n kv {options} {only} | kubectl apply -f -")

    def outcome() -> set[str]:
        conditions = kv.get(job)["status"].get("conditions", [])
        return {each["type"] for each in conditions} & {"Complete", "Failed"}

    return until(outcome, "the end of the check") == {"Complete"}, kv.sh(f"kubectl logs {job}")


def test_check_under_argo_cd_passes_the_first_sync_and_a_sound_upgrade(kv: Namespace) -> None:
    """The first sync runs the hook before the Secrets are generated."""
    values = f"{SECURED} --set replicas=1"
    has_passed, log = argo_hook(kv, values)
    assert (has_passed, "were not checked: no node is running" in log) == (True, True), log
    kv.sh(f"helm install kv {PREVIOUS_CHART} --wait {values}")
    has_passed, log = argo_hook(kv, values)
    assert (has_passed, "The cluster and its feature level" in log) == (True, False), log
    has_passed, log = argo_hook(kv, f"{values} --set settings.heartbeat_ms=5000")
    assert (has_passed, "--election-timeout-ms" in log) == (False, True), log


def test_rollback_past_finalization_is_rejected(kv: Namespace) -> None:
    kv.sh(f"{INSTALL} --set replicas=1")
    writer = Writer(kv)
    kv.sh(UPGRADE)
    kv.await_members(1)
    kv.kvnode("operator upgrade finalize")
    pod = kv.get(f"pod {SET}-0")["metadata"]["uid"]
    output = kv.sh("helm rollback kv 1", check=False)
    assert f"feature level {LEVEL} is final" in output
    kv.sh(f"helm rollback kv 2; {UPGRADE}")
    assert kv.get(f"pod {SET}-0")["metadata"]["uid"] == pod
    writer.stop()
