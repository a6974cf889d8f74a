"""The built image runs, and a rebuilt one reaches the pods."""

import json
import shutil
import subprocess

import pytest

from tests.suites.deployment import containers
from tests.suites.deployment.live.cluster import (
    MODE,
    SCRIPT,
    SET,
    Namespace,
)
from tests.support.deployment.charts import ROOT

pytestmark = [pytest.mark.integration, pytest.mark.timeout(3600)]


def builds(kv: Namespace) -> list[str]:
    return [node["build"] for node in json.loads(kv.kvnode("status --output json"))["nodes"]]


@pytest.mark.gate
def test_image_passes_helm_test(kv: Namespace) -> None:
    kv.sh("helm install kv helm/kvnode --wait")
    assert "kvnode works" in kv.sh("helm test kv --logs")
    assert json.loads(kv.kvnode("version --output json"))["compiled"] is (MODE == "compiled")
    (build,) = set(builds(kv))
    assert kv.kvnode("status").count(build) == 3


def test_printed_command_deploys_a_changed_source(kv: Namespace) -> None:
    """Podman builds the image, and a stand-in for kind imports the archive into each containerd."""
    checkout = kv.directory / "checkout"
    for name in ("docker", "kvnode", "scripts"):
        shutil.copytree(ROOT / name, checkout / name, ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("Dockerfile", "Makefile", "README.md", "hatch_build.py", "pyproject.toml"):
        shutil.copy(ROOT / name, checkout)
    # Another version keeps this build from replacing the image of the other tests.
    (checkout / "kvnode/__init__.py").write_text('__version__ = "99.0.0"\n')
    (checkout / "kind").write_text(f'#!/bin/sh\nexec "{SCRIPT}" load "$3"\n')
    (checkout / "kind").chmod(0o755)
    variables = containers.podman_environment() | {"CONTAINER_ENGINE": "podman"}
    variables["PATH"] = f"{checkout}:{variables['PATH']}"
    options = " ".join([*containers.build_options(), "--build-arg=COMPILED=false"])
    make = ["make", "--no-print-directory", "image", "TO=kind", f"IMAGE_ARGS={options}"]
    for source in ("first", "second"):
        (checkout / "kvnode/change.py").write_text(f"print({source!r})\n")
        command = subprocess.check_output(make, cwd=checkout, env=variables, text=True).strip()
        kv.sh(command + " --set replicas=1,settings.value_bytes_max=1Ki" * (source == "first"))
        assert kv.sh(f"kubectl exec {SET}-0 -- python3 -m kvnode.change").strip() == source
        (build,) = builds(kv)
        assert f"-{build}," in command
    assert not kv.accepts_value(2000), "the upgrade must keep the release's values"
