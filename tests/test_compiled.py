"""The compiled modules of a release behave like the interpreted ones that all other tests use."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
HEADER = Path(sysconfig.get_path("include"), "Python.h")

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(
        shutil.which("cc") is None or not HEADER.exists(), reason="no C compiler, or no Python.h"
    ),
]


@pytest.fixture(scope="module")
def compiled(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Compile kvnode, and return the folder that contains it."""
    folder = tmp_path_factory.mktemp("compiled") / "kvnode"
    run(Path(), "scripts/compile.py", "--quick", str(folder))
    return folder


def run(first: Path, *words: str) -> str:
    """Run Python with ``first`` ahead of the checkout on its path, and return its output."""
    paths = {"PYTHONPATH": f"{first}{os.pathsep}{ROOT}", "PYTHONSAFEPATH": "1"}
    done = subprocess.run(
        [sys.executable, *words],
        cwd=ROOT, env=os.environ | paths, capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.returncode == 0, (done.stdout + done.stderr)[-8000:]
    return done.stdout


def test_version_reports_the_kind_of_build(compiled: Path) -> None:
    assert ", compiled\n" in run(compiled, "-m", "kvnode", "version")
    assert ", interpreted\n" in run(ROOT, "-m", "kvnode", "version")


def test_simulator_traces_are_identical(compiled: Path) -> None:
    """Every message, write and response of a simulated cluster contributes to its trace hash."""

    def traces(first: Path) -> list[str]:
        result = run(first, "-m", "tests.simulation.run", "--seed", "1", "--count", "4")
        return re.findall(r"seed \d+ held: .*trace_hash='\w+'", result)

    expected = traces(ROOT)
    assert len(expected) == 4
    assert traces(compiled) == expected


def test_package_tests_pass_on_the_compiled_build(compiled: Path) -> None:
    paths = f"pythonpath={compiled} {ROOT}"
    # Compiled coroutines forward exceptions through a signature that newer Pythons deprecate.
    old_way = "ignore:the (type, exc, tb) signature:DeprecationWarning"
    words = ["-q", "-p", "no:cacheprovider", "--reruns", "1", "-W", old_way, "-o", paths]
    packages = ("raft", "disk", "transport", "replica", "store", "http", "acl", "auth")
    folders = [f"tests/{package}" for package in packages]
    run(compiled, "-m", "pytest", *words, *folders)
