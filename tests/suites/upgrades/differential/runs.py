"""Starts the processes that collect the samples and observe a version."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Final

from tests.suites.upgrades.differential.outcomes import Outcome
from tests.support.released import ROOT

PATH: Final = f"{os.environ['PATH']}:/usr/sbin:/sbin"
NAMESPACES: Final = ("unshare", "--map-root-user", "--net", "--pid", "--kill-child", "--mount-proc")
_SAMPLE_TESTS: Final = (
    "tests/formats",
    "tests/config",
    "tests/cli/commands/test_import_export.py",
    "tests/cli/commands/test_validate.py",
    "-mnot integration and not soak",
    "--ignore=tests/formats/test_limits.py",  # its samples exhaust the memory of older releases
)


def collect_samples(folder: Path) -> None:
    """Run the tests of imports and settings, and store their inputs in ``folder``."""
    plugin = ("-p", "tests.suites.upgrades.differential.samples", "-p", "no:cacheprovider")
    command = [sys.executable, "-m", "pytest", "-q", f"--basetemp={folder}/tests", *plugin]
    _run([*command, *_SAMPLE_TESTS], {"SAMPLES_FILE": str(folder / "samples.json")})


def observe(tree: Path, folder: Path, consul: str, parts: list[str]) -> dict[str, Outcome]:
    """Run the cases with the kvnode in ``tree``. Call ``collect_samples`` on the folder first."""
    scratch, outcomes = folder / "scratch", folder / f"{tree.name}.json"
    scratch.mkdir(exist_ok=True)
    observer = Path(__file__).with_name("observer.py")
    variables = {
        "PYTHONPATH": f"{ROOT}" if tree == ROOT else f"{tree}:{ROOT}",
        "PYTHONSAFEPATH": "1",
        "HOME": str(scratch),
        "TMPDIR": str(scratch),
        "CONSUL": consul,
    }
    _run(
        [*NAMESPACES, sys.executable, observer, folder / "samples.json", outcomes, *parts],
        variables,
    )
    return dict(json.loads(outcomes.read_text()))


def _run(command: list[str | Path], variables: dict[str, str]) -> None:
    environment = {
        "PATH": PATH,
        "LANG": "C.UTF-8",
        "PYTHONHASHSEED": "0",
        "SSL_CERT_FILE": os.devnull,
        **variables,
    }
    done = subprocess.run(
        command, env=environment, cwd=ROOT, input=b"", capture_output=True, check=False
    )
    assert done.returncode == 0, (done.stdout + done.stderr)[-5000:].decode(errors="replace")
