"""``make image`` calls Docker, Podman and the clusters' tools correctly. Stand-ins record the calls."""

import re
import shutil
import subprocess
from pathlib import Path
from tempfile import mkdtemp
from typing import Final, NamedTuple

import pytest
import yaml

ROOT: Final = Path(__file__).parents[3]
PROGRAMS: Final = ("make", "sh", "sed", "dirname", "find", "sort", "uname", "mktemp", "rm")
SOURCES: Final = (
    "Dockerfile",
    "README.md",
    "hatch_build.py",
    "pyproject.toml",
    "docker/requirements.txt",
    "kvnode/ui/a b.js",
)


class Run(NamedTuple):
    code: int
    calls: list[str]
    """The calls that change something, with ``ID`` for the build ID and ``TAR`` for an archive."""
    command: str
    messages: str


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """Provide a small checkout of version 1.0."""
    files = dict.fromkeys(SOURCES, "") | {"kvnode/__init__.py": '__version__ = "1.0"\n'}
    files |= {name: (ROOT / name).read_text() for name in ("Makefile", "scripts/build_image.sh")}
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    return tmp_path


def make_image(checkout: Path, *variables: str, **scripts: str) -> Run:
    """Run the target with a stand-in for each program in ``scripts``, and without the real ones."""
    folder = Path(mkdtemp(dir=checkout))
    log = folder / "calls"
    log.touch()
    for name in (*PROGRAMS, "sha256sum" if shutil.which("sha256sum") else "shasum"):
        (folder / name).symlink_to(str(shutil.which(name)))
    for name, script in scripts.items():
        (folder / name).write_text(f'#!/bin/sh\necho {name} "$@" >>"{log}"\n{script}\n')
        (folder / name).chmod(0o755)
    done = subprocess.run(
        ["make", "image", *variables],
        cwd=checkout, env={"PATH": str(folder)}, capture_output=True, text=True, check=False,
    )  # fmt: skip
    text = re.sub(r"\S+\.tar", "TAR", re.sub(r"\b[0-9a-f]{12}\b", "ID", log.read_text()))
    calls = [call for call in text.splitlines() if re.match(r"\w+ (?!info|version|get)", call)]
    return Run(done.returncode, calls, done.stdout, done.stderr)


def build(name: str = "kvnode", options: str = "", engine: str = "docker") -> str:
    arguments = "--build-arg REVISION=unknown --build-arg BUILD_ID=ID"
    return f"{engine} build --tag {name}:1.0-ID --tag {name}:1.0 {arguments} {options}."


@pytest.mark.parametrize(
    "load",
    ["kind load docker-image", "k3d image import --cluster k3s-default", "minikube image load"],
)
def test_image_is_loaded_under_the_charts_default_name(checkout: Path, load: str) -> None:
    program = load.split(maxsplit=1)[0]
    run = make_image(
        checkout, f"TO={program}", docker="", podman="", kubectl="echo s390x", **{program: ""}
    )
    assert (run.code, run.calls) == (0, [build(), f"{load} kvnode:1.0-ID kvnode:1.0"])
    image = yaml.safe_load((ROOT / "helm/kvnode/values.yaml").read_text())["image"]
    assert (image["repository"], image["pullPolicy"]) == ("kvnode", "IfNotPresent")


@pytest.mark.parametrize(
    ("engine", "scripts", "load"),
    [
        ("podman", {"podman": ""}, "kind load image-archive"),
        ("podman", {"podman": "", "docker": "exit 1"}, "k3d image import --cluster k3s-default"),
        ("docker", {"docker": "echo Client: Podman Engine"}, "minikube image load"),
    ],
)
def test_podman_delivers_an_archive_with_the_name_that_the_kubelet_uses(
    checkout: Path, engine: str, scripts: dict[str, str], load: str
) -> None:
    program = load.split(maxsplit=1)[0]
    name = "docker.io/library/kvnode"
    assert make_image(checkout, f"TO={program}", **scripts, **{program: ""}).calls == [
        build(name, "--format=docker ", engine),
        f"{engine} save --multi-image-archive --output TAR {name}:1.0-ID {name}:1.0",
        f"{load} TAR",
    ]


@pytest.mark.parametrize("registry", ["registry.example/team/", "localhost:5000", "localhost"])
def test_image_is_pushed_to_a_registry(checkout: Path, registry: str) -> None:
    run = make_image(checkout, f"TO={registry}", docker="echo progress")
    name = f"{registry.rstrip('/')}/kvnode"
    pushes = [f"docker push {name}:{tag}" for tag in ("1.0-ID", "1.0")]
    assert (run.code, run.calls) == (0, [build(name), *pushes])
    assert run.command.startswith("helm upgrade --install ")
    assert f"--set image.repository={name},image.tag=1.0-" in run.command


@pytest.mark.parametrize(
    ("kubectl", "variable", "options", "warns"),
    [
        ("echo s390x; echo s390x", "IMAGE_ARGS=", "--platform=linux/s390x ", False),
        ("echo s390x", "IMAGE_ARGS=--platform linux/arm64", "--platform linux/arm64 ", False),
        ("echo s390x", "DOCKER_DEFAULT_PLATFORM=linux/arm64", "", False),
        ("echo amd64; echo arm64", "IMAGE_ARGS=", "", True),
        ("exit 1", "IMAGE_ARGS=", "", True),
    ],
)
def test_pushed_image_has_the_architecture_of_the_nodes_by_default(
    checkout: Path, kubectl: str, variable: str, options: str, warns: bool
) -> None:
    run = make_image(checkout, "TO=registry.example", variable, docker="", kubectl=kubectl)
    assert run.calls[0] == build("registry.example/kvnode", options)
    assert ("warning" in run.messages) is warns


def test_tag_changes_only_with_the_source_or_the_options(checkout: Path) -> None:
    commands = {make_image(checkout, docker="").command}
    (checkout / "kvnode/__pycache__").mkdir()
    for name in ("kvnode/__pycache__/a.pyc", "notes.txt", "Dockerfile"):
        (checkout / name).touch()
    assert make_image(checkout, docker="").command in commands
    commands.add(make_image(checkout, "IMAGE_ARGS=--build-arg COMPILED=false", docker="").command)
    for name in SOURCES:
        (checkout / name).write_text("changed")
        commands.add(make_image(checkout, docker="").command)
    assert len(commands) == 2 + len(SOURCES)


def test_image_is_only_built_without_a_destination(checkout: Path) -> None:
    run = make_image(checkout, "IMAGE_ARGS=--build-arg COMPILED=false", docker="")
    assert (run.code, run.calls) == (0, [build(options="--build-arg COMPILED=false ")])


@pytest.mark.parametrize(
    ("destination", "message"),
    [("knid", "TO must be"), ("team/a.b", "TO must be"), ("kind", "kind is not on PATH")],
)
def test_unusable_destination_fails_before_the_build(
    checkout: Path, destination: str, message: str
) -> None:
    run = make_image(checkout, f"TO={destination}", docker="")
    assert (run.code, run.calls) == (2, [])
    assert message in run.messages


def test_failed_build_loads_nothing(checkout: Path) -> None:
    run = make_image(checkout, "TO=kind", docker="exit 1", kind="")
    assert (run.code, run.calls, run.command) == (2, [build()], "")
