"""``make up`` runs the compiled build only if that was made from the present source."""

import runpy
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent


def record_build(checkout: Path) -> None:
    script = runpy.run_path(str(checkout / "scripts/compile.py"))
    script["record_source"](checkout / ".cache/compiled", script["source_digest"]())


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """A checkout with a current build, whose ``kvnode`` command prints its module path."""
    folder = tmp_path / "a checkout"
    for name in ("scripts", "kvnode/__pycache__", ".venv/bin", ".cache/compiled"):
        (folder / name).mkdir(parents=True)
    for name in ("Makefile", "scripts/compile.py", "pyproject.toml", "hatch_build.py"):
        shutil.copy(ROOT / name, folder / name)
    (folder / "kvnode/raft.py").write_text("TERM = 1\n")
    (folder / ".venv/bin/python").symlink_to(sys.executable)
    (folder / ".venv/bin/kvnode").write_text('#!/bin/sh\nprintf %s "$PYTHONPATH"\n')
    (folder / ".venv/bin/kvnode").chmod(0o755)
    record_build(folder)
    return folder


def make_up(checkout: Path) -> subprocess.CompletedProcess[str]:
    command = ["env", "-u", "PYTHONPATH", "-u", "MAKEFLAGS", "make", "-s", "up", "INSTALL=true"]
    return subprocess.run(command, cwd=checkout, check=True, capture_output=True, text=True)


def test_current_build_is_used(checkout: Path) -> None:
    (checkout / "kvnode/__pycache__/raft.pyc").touch()
    (checkout / "kvnode/raft.py").touch()
    done = make_up(checkout)
    assert done.stdout == str(checkout / ".cache/compiled")
    assert "out of date" not in done.stderr


def record_build_of_another_python(checkout: Path) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "version", "3.13.0")
        record_build(checkout)


CHANGES: dict[str, Callable[[Path], object]] = {
    "edit": lambda root: (root / "kvnode/raft.py").write_text("TERM = 2\n"),
    "rename": lambda root: (root / "kvnode/raft.py").rename(root / "kvnode/paxos.py"),
    "new file": lambda root: (root / "kvnode/page.js").touch(),
    "settings": lambda root: (root / "pyproject.toml").write_text(""),
    "python": record_build_of_another_python,
    "unfinished": lambda root: next((root / ".cache/compiled").iterdir()).unlink(),
}


@pytest.mark.parametrize("change", CHANGES)
def test_stale_build_is_not_used(checkout: Path, change: str) -> None:
    CHANGES[change](checkout)
    done = make_up(checkout)
    assert done.stdout == ""
    assert "is out of date, so a new cluster runs interpreted" in done.stderr


def test_checkout_without_a_build_gets_no_warning(checkout: Path) -> None:
    shutil.rmtree(checkout / ".cache")
    done = make_up(checkout)
    assert done.stdout == ""
    assert "out of date" not in done.stderr
