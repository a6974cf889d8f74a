"""Runs all cases with one version of kvnode: ``observer.py SAMPLES OUTCOMES PART...``.

It must run as the first process of its own network, mount and PID namespaces. Every version then uses the
same paths and the default ports, cannot reach another server, and leaves no process behind.
"""

from __future__ import annotations

import contextlib
import dataclasses
import io
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import kvnode
from kvnode.cli.main import main as run_command
from kvnode.config import load
from tests.suites.upgrades.differential import forks, routes
from tests.suites.upgrades.differential.outcomes import Outcome, normalized
from tests.suites.upgrades.differential.server import MANAGEMENT, Server
from tests.support.waiting import HANG_S

_HERE: Final = Path(__file__).parent


@contextlib.contextmanager
def _empty_folder() -> Iterator[None]:
    Path("case").mkdir()
    with contextlib.chdir("case"):
        yield
    shutil.rmtree("case")


def _outcome(code: int, stdout: bytes, stderr: str) -> Outcome:
    return {
        "succeeded": code == 0,
        "status": code,
        "stdout": normalized(stdout),
        "message": stderr[-300:],
    }


def _run(argv: list[str], environment: dict[str, str]) -> Outcome:
    """Run a program. Files take its output, because a background job would keep a pipe open."""
    with tempfile.TemporaryFile() as stdout, tempfile.TemporaryFile() as stderr:
        code = subprocess.call(
            argv, env=environment, stdout=stdout, stderr=stderr, timeout=2 * HANG_S
        )
        stdout.seek(0)
        stderr.seek(0)
        return _outcome(code, stdout.read(), stderr.read().decode(errors="replace"))


def _programs(plain: Server, secured: Server) -> Iterator[tuple[str, Outcome]]:
    environment = {
        **os.environ,
        "PATH": f"{Path('bin').absolute()}:{os.environ['PATH']}",
        "BASH_ENV": str(_HERE / "prelude.sh"),
        "CHART": str(Path(kvnode.__file__).parents[1] / "helm/kvnode"),
        "MANAGEMENT": MANAGEMENT,
    }
    for line in (_HERE / "programs.txt").read_text().splitlines():
        if not line or line.startswith("#"):
            continue
        name, program = line.split(": ", 1)
        server = secured if program.startswith("secured;") else plain
        server.reset()
        environment["READER"] = secured.created["token"].get("SecretID", "")
        with _empty_folder():
            outcome = _run(["bash", "-euo", "pipefail", "-c", program], environment)
        server.disconnect()
        keys = [normalized(key.encode()) for key in server.stored_keys()]
        yield f"program {name}", outcome | {"keys": keys}


def _import(server: Server, sample: dict[str, Any]) -> Outcome:
    """Run ``kvnode kv import`` in this process, because a fork would cost more than the command."""
    server.reset_keys({})
    stdout, stderr = io.TextIOWrapper(io.BytesIO()), io.StringIO()
    with contextlib.redirect_stdout(stdout), contextlib.redirect_stderr(stderr):
        try:
            run_command(["kv", "import", *sample["argv"]])
        except (SystemExit, Exception) as error:  # noqa: BLE001  # some samples crash a release
            code = int(error.code or 0) if isinstance(error, SystemExit) else 1
    stdout.seek(0)
    return _outcome(code, stdout.buffer.read(), stderr.getvalue()) | {"keys": server.stored_keys()}


def _settings(sample: dict[str, Any], defaults: dict[str, Any]) -> Outcome:
    """Load the settings as a node does. Defaults are masked, because a program compares them once."""
    try:
        loaded = load(["--data-dir=/d", *sample["argv"]], sample["variables"])
    except Exception as error:  # noqa: BLE001  # some samples crash a release
        return {"succeeded": False, "status": 2, "message": str(error)}
    values = {name: getattr(loaded.config, name) for name in defaults}
    settings = {
        name: "default" if value == defaults[name] else value for name, value in values.items()
    }
    if hasattr(loaded, "definitions"):
        settings["definitions"] = len(loaded.definitions)
    return {"succeeded": True, "status": 0, "settings": json.dumps(settings), "message": ""}


def _samples(server: Server, samples: dict[str, Any]) -> Iterator[tuple[str, Outcome]]:
    defaults = dataclasses.asdict(load(["--data-dir=/d"], {}).config)
    for name, sample in samples.items():
        with _empty_folder():
            for path, content in sample["files"].items():
                Path(path).parent.mkdir(parents=True, exist_ok=True)
                Path(path).write_bytes(bytes.fromhex(content))
            is_import = sample["command"] == "import"
            yield name, _import(server, sample) if is_import else _settings(sample, defaults)


def main(samples: Path, target: Path, parts: list[str]) -> None:
    assert os.getpid() == 1, "the cases delete keys at the default address, so they need namespaces"
    folder = os.environ["TMPDIR"]
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", folder], check=True)
    os.chdir(folder)
    forks.preload()
    forks.install_commands(Path("bin"))
    plain, secured = Server(8500), Server(8501, acls=True)
    cases = {
        "routes": routes.observe(plain, secured, singly=False),
        "routes-singly": routes.observe(plain, secured, singly=True),
        "programs": _programs(plain, secured),
        "samples": _samples(plain, json.loads(samples.read_text())),
    }
    outcomes = {name: outcome for part in parts for name, outcome in cases[part]}
    target.write_text(json.dumps(outcomes))


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]), sys.argv[3:])
