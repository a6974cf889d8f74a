"""``make image`` calls Docker, kind and minikube correctly. Stand-ins record the calls."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path
from typing import Final, NamedTuple

import pytest
import yaml

from kvnode import __version__

ROOT: Final = Path(__file__).parents[3]
IMAGE: Final = f"kvnode:{__version__}"


class Run(NamedTuple):
    code: int
    calls: list[str]
    messages: str


def make_image(folder: Path, *variables: str, **exit_codes: int) -> Run:
    """Run the target with a stand-in for each program in ``exit_codes``, and without the real ones."""
    calls = folder / "calls"
    calls.touch()
    for name in ("make", "sh", "sed", "dirname"):
        (folder / name).symlink_to(str(shutil.which(name)))
    for name, code in exit_codes.items():
        (folder / name).write_text(f'#!/bin/sh\necho {name} "$@" >>"{calls}"\nexit {code}\n')
        (folder / name).chmod(0o755)
    done = subprocess.run(
        ["make", "image", *variables],
        cwd=ROOT, env={"PATH": str(folder)}, capture_output=True, text=True, check=False,
    )  # fmt: skip
    return Run(done.returncode, calls.read_text().splitlines(), done.stderr)


def build(image: str, options: str = "") -> str:
    return f"docker build --tag {image} --build-arg REVISION=unknown {options}."


@pytest.mark.parametrize(
    ("program", "load"), [("kind", "load docker-image"), ("minikube", "image load")]
)
def test_image_is_loaded_under_the_charts_default_name(
    tmp_path: Path, program: str, load: str
) -> None:
    run = make_image(tmp_path, f"TO={program}", docker=0, kind=0, minikube=0)
    assert (run.code, run.calls) == (0, [build(IMAGE), f"{program} {load} {IMAGE}"])
    image = yaml.safe_load((ROOT / "helm/kvnode/values.yaml").read_text())["image"]
    assert (image["repository"], image["pullPolicy"]) == ("kvnode", "IfNotPresent")


@pytest.mark.parametrize("registry", ["registry.example/team/", "localhost:5000", "localhost"])
def test_image_is_pushed_to_a_registry(tmp_path: Path, registry: str) -> None:
    run = make_image(tmp_path, f"TO={registry}", docker=0)
    repository = f"{registry.rstrip('/')}/kvnode"
    image = f"{repository}:{__version__}"
    assert (run.code, run.calls) == (0, [build(image), f"docker push {image}"])
    assert run.messages.endswith(f"--set image.repository={repository}\n")


def test_image_is_only_built_without_a_destination(tmp_path: Path) -> None:
    run = make_image(tmp_path, "IMAGE_ARGS=--build-arg COMPILED=false", docker=0)
    assert (run.code, run.calls) == (0, [build(IMAGE, "--build-arg COMPILED=false ")])


@pytest.mark.parametrize(
    ("destination", "message"),
    [("knid", "TO must be"), ("team/a.b", "TO must be"), ("kind", "kind is not on PATH")],
)
def test_unusable_destination_fails_before_the_build(
    tmp_path: Path, destination: str, message: str
) -> None:
    run = make_image(tmp_path, f"TO={destination}", docker=0)
    assert (run.code, run.calls) == (2, [])
    assert message in run.messages


def test_failed_build_loads_nothing(tmp_path: Path) -> None:
    run = make_image(tmp_path, "TO=kind", docker=1, kind=0)
    assert (run.code, run.calls) == (2, [build(IMAGE)])
