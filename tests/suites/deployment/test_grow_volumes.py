"""Tests of ``scripts/grow-volumes.sh`` with a fake kubectl that records its calls."""

import subprocess
from pathlib import Path

import pytest

from tests.support.deployment.charts import ROOT

pytestmark = pytest.mark.integration

KUBECTL = """#!/bin/sh
shift 2 # --namespace NAME
echo "$*" >> "$CALLS"
case "$*" in
"get pvc --output name") printf 'persistentvolumeclaim/%s\\n' $CLAIMS ;;
*storageClassName*) echo fast ;;
*spec.replicas*) echo "$PRESENT" ;;
*allowVolumeExpansion*) echo "$EXPANDABLE" ;;
esac
"""


@pytest.fixture
def kubectl(tmp_path: Path) -> Path:
    path = tmp_path / "kubectl"
    path.write_text(KUBECTL)
    path.chmod(0o755)
    return path


def run(
    kubectl: Path, *words: str, claims: str = "", expandable: str = "true", present: str = "5server"
) -> tuple[int, list[str], str]:
    """Return the exit code, the mutating kubectl calls and stderr."""
    calls = kubectl.with_name("calls")
    done = subprocess.run(
        [str(ROOT / "scripts/grow-volumes.sh"), *words],
        env={"PATH": "/usr/bin:/bin", "KUBECTL": str(kubectl), "CALLS": str(calls), "CLAIMS": claims,
             "EXPANDABLE": expandable, "PRESENT": present},
        capture_output=True, text=True, check=False, timeout=30,
    )  # fmt: skip
    requests = calls.read_text().splitlines() if calls.exists() else []
    return done.returncode, [call for call in requests if not call.startswith("get ")], done.stderr


def test_claims_are_expanded_before_the_statefulset_is_deleted(kubectl: Path) -> None:
    """Only the StatefulSet's own claims are patched, and its pods are orphaned."""
    claims = "data-kvnode-0 data-kvnode-10 data-kvnode-x other data-kvnode-1 data-my-kvnode-0"
    code, changes, output = run(kubectl, "default", "kvnode", "5Gi", claims=claims)
    assert code == 0, output
    patch = '--type merge --patch {"spec":{"resources":{"requests":{"storage":"5Gi"}}}}'
    assert changes == [
        *(f"patch pvc data-kvnode-{n} {patch}" for n in (0, 10, 1)),
        "delete statefulset kvnode --cascade=orphan --ignore-not-found",
    ]
    assert "--set persistence.perPod.size=5Gi,replicas=5\n" in output


def test_suggested_upgrade_for_read_replicas_or_unknown_count(kubectl: Path) -> None:
    _, _, output = run(kubectl, "default", "r", "5Gi", claims="data-r-0", present="1reader")
    assert "--set readReplicas.size=5Gi,readReplicas.replicas=1\n" in output
    _, _, output = run(kubectl, "default", "r", "5Gi", claims="data-r-0", present="")  # run again
    assert "replicas=NUMBER_OF_PODS\n" in output


def test_nothing_is_touched_when_volumes_cannot_grow(kubectl: Path) -> None:
    code, changes, output = run(
        kubectl, "default", "kvnode", "5Gi", claims="data-kvnode-0", expandable=""
    )
    assert (code, changes) == (1, [])
    assert "does not allow" in output


@pytest.mark.parametrize(("words", "code"), [((), 2), (("default", "kvnode", "5Gi"), 1)])
def test_bad_arguments_print_an_error_and_change_nothing(
    kubectl: Path, words: tuple[str, ...], code: int
) -> None:
    found, changes, output = run(kubectl, *words, claims="other")
    assert (found, changes) == (code, [])
    assert output
