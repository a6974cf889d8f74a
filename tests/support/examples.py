"""Runs example commands from the documentation."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

import pytest
from typer.testing import CliRunner

from kvnode.cli.app import app

_FOR_A_SHELL: Final = frozenset("|&;<>()$`\\*~\n")


class Ended(NamedTuple):
    """The exit code and output of a command."""

    code: int
    stdout: str
    stderr: str


def run_example(
    command: str, environment: Mapping[str, str], folder: Path, typed: str = ""
) -> Ended:
    """Run a command in a folder. A plain kvnode command runs in this process, which is faster."""
    starts_child = command.startswith(("kvnode exec ", "kvnode lock "))
    if command.startswith("kvnode ") and _FOR_A_SHELL.isdisjoint(command) and not starts_child:
        words = shlex.split(command, comments=True)[1:]
        with pytest.MonkeyPatch.context() as patch:
            patch.chdir(folder)
            done = CliRunner().invoke(app, words, env=environment, input=typed)
        return Ended(done.exit_code, done.stdout, done.stderr)
    path = f"{folder}:{Path(sys.executable).parent}:{os.environ['PATH']}"
    ran = subprocess.run(
        ["bash", "-e", "-c", command.replace("curl ", "curl -sS ")],
        env=os.environ | environment | {"PATH": path},
        cwd=folder, input=typed, capture_output=True, text=True, timeout=100, check=False,
    )  # fmt: skip
    return Ended(ran.returncode, ran.stdout, ran.stderr)
