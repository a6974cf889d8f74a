"""Every benchmark script runs to its end at a tiny size, and every example has a test."""

import importlib
import inspect
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from benchmarks import loads, systems
from benchmarks.processes import Process
from tests.support.chaos.machines import tool
from tests.support.launcher import ROOT, launch
from tests.support.ports import free_ports
from tests.support.processes import LONG_TIMEOUTS


class TinyRun(NamedTuple):
    """The arguments of a script, in which ``{tmp}`` is a temporary directory and ``{kvnode}`` a command."""

    arguments: str
    proof: str
    """A string from the last part of the script's output."""
    constants: Mapping[str, float] = {}
    """Smaller values for the sizes that have no option."""
    programs: Sequence[str] = ()


_SCALE_SIZES = (
    "_LOCKS _SERVICES _COPIED _FOLLOWERS _CONCURRENT_CLIENTS _OPERATIONS _BASELINE_KEYS _HISTORY"
)
TINY_RUNS = {
    "agents": TinyRun("--agents=2 --seconds=0.2 --data-dir={tmp}", "\n| 2 |", {"_SETTLE_S": 0}),
    "catch_up": TinyRun(
        "--mib=1 --kinds=random --rounds=1 --data-dir={tmp}", "| etcd ", programs=["etcd"]
    ),
    "cpu_profile": TinyRun(
        "--only=put --connections=1 --seconds=0.2", "| put, 1 |", programs=["wrk"]
    ),
    "lock_rush": TinyRun("--factors 2 --seconds=0.5 --rounds=1 --data-dir={tmp}", "| 2 x capacity"),
    "memory": TinyRun("--lifetimes=0 --scale=0.001 --data-dir={tmp}", "The peak is"),
    "micro": TinyRun("--data-dir={tmp}", "256: decode", {"REPETITIONS": 1}),
    "pairs": TinyRun(
        "--only=get --rounds=2 --seconds=0.1 --data-dir={tmp} {kvnode} {kvnode}",
        "| get | build-2 | **",
        {"HISTORY_WRITES": loads.KEYS},
        ["wrk"],
    ),
    "python_clients": TinyRun("", "py-consul: ", {"ROUNDS": 1, "CALLS": 2}),
    "python_locks": TinyRun("2 0.1", "2 locks: "),
    "round_trips": TinyRun(
        "--rtt-ms=2 --only=get --rates=50 --seconds=0.1 --data-dir={tmp}", "| get | 50 |"
    ),
    "run": TinyRun(
        "--systems=kvnode --suites=keys --only=get --quick --seconds=0.1 --data-dir={tmp} "
        "--json={tmp}/run.json",
        "| Get",
        programs=["wrk"],
    ),
    "scale": TinyRun(
        "--keys=10 --watchers=2 --data-dir={tmp} --json={tmp}/scale.json",
        "| replace them in a transaction |",
        dict.fromkeys(_SCALE_SIZES.split(), 10)
        | {"_ROUNDS": 1, "_STEADY_S": 0.1, "_AFTER_S": 0, "_IDLE_CORES": 100},
        ["curl"],
    ),
    "size": TinyRun(
        "--keys=10 --hosts=2 --instances=2100 --nodes=1 --data-dir={tmp}",
        "restart: ",
        {"_GETS": 10, "_WATCHERS": 2, "_CHANGES": 1},
        ["curl"],
    ),
    "storms": TinyRun(
        "--systems kvnode --only addresses:4 --seconds=0.3 --data-dir={tmp}",
        "| Put from many addresses, 4 | kvnode |",
        {"_RAMP_S": 0, "_SETTLE_S": 0},
        ["wrk"],
    ),
}
FOLLOW_UPS = {
    "micro": ("micro", TinyRun("--keys=10 --data-dir={tmp}", "10 keys: put")),
    "run": ("report", TinyRun("{tmp}/run.json", "| Get")),
    "storms": (
        "storms",
        TinyRun(
            "--systems kvnode kvnode --together --only puts:4 --seconds=0.3 --data-dir={tmp}",
            "| Put, 4 | kvnode |",
        ),
    ),
}
"""A second script that runs in the directory of the first."""
TESTED_ELSEWHERE = {
    "benchmarks/download.sh": "scripts/fetch_clients.py",
    "benchmarks/lock_callers.py": "benchmarks/lock_rush.py",
    "benchmarks/plain_programs.py": "benchmarks/lone_nodes.py",
    "benchmarks/soak.py": "tests/suites/benchmarks/test_soak.py",
    "examples/access.yaml": "tests/cli/commands/test_acl_apply.py",
    "examples/raftos_counter.py": "tests/test_examples.py",
    "examples/scheduler.py": "tests/test_examples.py",
    "examples/web_service.py": "tests/test_examples.py",
}
MODULES = sorted(ROOT.glob("benchmarks/[a-z]*.py"))
SCRIPTS = [file for file in MODULES if '__name__ == "__main__"' in file.read_text()]


@pytest.mark.parametrize("name", [file.stem for file in MODULES])
def test_script_can_be_imported(name: str) -> None:
    importlib.import_module(f"benchmarks.{name}")


def test_every_script_and_example_is_listed() -> None:
    files = [*SCRIPTS, *ROOT.glob("benchmarks/*.sh"), *ROOT.glob("examples/[!._]*")]
    names = [*TINY_RUNS, *(name for name, _ in FOLLOW_UPS.values())]
    listed = {*TESTED_ELSEWHERE, *(f"benchmarks/{name}.py" for name in names)}
    assert {str(file.relative_to(ROOT)) for file in files} == listed
    for file, user in TESTED_ELSEWHERE.items():
        assert Path(file).name in (ROOT / user).read_text()


class _TestProcess(Process):
    """Gives nodes long timeouts, and forks them from the launcher, which saves a second for each."""

    def __init__(self, name: str, argv: Sequence[str], *, log: Path, **options: Any) -> None:
        argv = [*argv, *(["--election-timeout=5000"] if "etcd" in name else LONG_TIMEOUTS)]
        if list(argv[1:3]) != ["-m", "kvnode"]:
            super().__init__(name, argv, log=log, **options)
            return
        self.name = name
        self.log = log
        with log.open("ab") as output:
            self._child = launch(argv[3:], output.fileno(), options["env"])


@pytest.fixture
def harness(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(systems, "Process", _TestProcess)
    monkeypatch.setattr(systems, "free_ports", free_ports)
    monkeypatch.setattr(loads, "BIG_INSTANCES", 2)
    handler = signal.getsignal(signal.SIGTERM)
    yield
    signal.signal(signal.SIGTERM, handler)


@pytest.mark.ci_cases(1)
@pytest.mark.integration
@pytest.mark.usefixtures("harness")
@pytest.mark.parametrize("first", TINY_RUNS)
def test_script_completes_a_tiny_run(first, tmp_path, monkeypatch, capsys) -> None:
    for name, run in filter(None, [(first, TINY_RUNS[first]), FOLLOW_UPS.get(first)]):
        for program in run.programs:
            if not tool(systems.executable(program)):
                pytest.skip(f"{program} is not installed")
        script = importlib.import_module(f"benchmarks.{name}")
        for constant, value in run.constants.items():
            monkeypatch.setattr(script, constant, value)
        kvnode = shlex.join([sys.executable, "-m", "kvnode"])
        argv = [word.format(tmp=tmp_path, kvnode=kvnode) for word in run.arguments.split()]
        monkeypatch.setattr(sys, "argv", [name, *argv])
        assert not (
            script.main(argv) if inspect.signature(script.main).parameters else script.main()
        )
        assert run.proof in capsys.readouterr().out


@pytest.mark.integration
@pytest.mark.parametrize("file", SCRIPTS, ids=lambda file: file.stem)
def test_script_starts_from_any_directory(file: Path, tmp_path: Path) -> None:
    output = subprocess.check_output([sys.executable, file, "--help"], cwd=tmp_path, text=True)
    assert output.startswith("usage: ")


@pytest.mark.gate
@pytest.mark.integration
@pytest.mark.usefixtures("harness")
def test_memory_script_fails_above_its_limit_and_without_a_verdict(tmp_path, monkeypatch) -> None:
    script = importlib.import_module("benchmarks.memory")
    argv = ["--scale=0.001", f"--data-dir={tmp_path}"]
    assert script.main([*argv, "--lifetimes=2"]) == 1
    monkeypatch.setattr(script, "LIMIT_MIB", 10)
    assert script.main([*argv, "--lifetimes=0"]) == 1
