"""The entry point: version, help and exit codes."""

import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final, NoReturn

import pytest
from typer.main import get_command
from typer.testing import CliRunner

from kvnode import __version__
from kvnode.cli.app import app
from kvnode.cli.children.dev_cluster import DevClusterPlan, agent_argv, make_certificates, urls
from kvnode.cli.commands import agent, dev
from kvnode.cli.main import main, version_text
from kvnode.server.config import SETTINGS, SettingError


def test_version_begins_with_kvnodes_version() -> None:
    assert version_text("kvnode", ()).splitlines()[0] == f"kvnode v{__version__}"


def test_called_as_consul_the_first_line_is_consuls() -> None:
    """Test suites that start a Consul server parse this line."""
    assert version_text("consul", ()).splitlines()[0] == "Consul v1.22.0"


def test_version_as_json() -> None:
    document = json.loads(version_text("kvnode", ("--output=json",)))
    assert document["version"] == __version__
    assert isinstance(document["compiled"], bool)


@pytest.mark.parametrize("words", [["version"], ["--version"]])
def test_program_named_consul_prints_consuls_version(words: list[str], tmp_path: Path) -> None:
    link = tmp_path / "consul"
    link.write_text(f"#!{sys.executable}\nfrom kvnode.cli.main import main\nmain()\n")
    link.chmod(0o755)
    done = subprocess.run([link, *words], capture_output=True, text=True, check=True)
    assert done.stdout.startswith("Consul v1.22.0\n")


def test_the_help_names_every_command() -> None:
    text = CliRunner().invoke(app, ["--help"]).output
    for word in ("agent", "dev", "kv", "members", "operator", "version"):
        assert f" {word} " in text


@pytest.mark.parametrize(
    "words",
    [["kv", "get"], ["kv", "put"], ["kv", "delete"], ["kv", "list"], ["members"], ["dev"],
     ["operator", "raft", "list-peers"], ["operator", "raft", "remove-peer"],
     ["operator", "raft", "transfer-leader"]],
)  # fmt: skip
def test_every_help_has_an_example(words: list[str]) -> None:
    assert "Example" in CliRunner().invoke(app, [*words, "--help"]).output


WITHOUT_JSON: Final = {
    "agent": "runs a node",
    "completion": "prints a shell script",
    "exec": "another program prints",
    "kv export": "prints the format that --format names",
    "lock": "another program prints",
    "render": "prints the rendered template",
}


def test_every_command_supports_json_output() -> None:
    def walk(command: Any, name: str) -> Iterator[tuple[str, set[str]]]:
        inner = getattr(command, "commands", {})
        if not inner:
            yield name.strip(), {spelling for param in command.params for spelling in param.opts}
        for word, part in inner.items():
            yield from walk(part, f"{name} {word}")

    found = dict(walk(get_command(app), ""))
    assert len(found) > 40
    assert {name for name, options in found.items() if "--output" not in options} == {*WITHOUT_JSON}


def test_wrong_usage_is_exit_code_2() -> None:
    assert CliRunner().invoke(app, ["kv", "get"]).exit_code == 2
    assert CliRunner().invoke(app, ["nonsense"]).exit_code == 2


def test_the_agents_help_names_every_flag(capsys: pytest.CaptureFixture[str]) -> None:
    assert agent.run(["-help"]) == 0
    text = capsys.readouterr().out
    assert all(f"  {setting.flag}" in text for setting in SETTINGS.values())


def test_a_bad_setting_is_exit_code_2_and_names_the_flag(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert agent.run(["--data-dir=/x", "-http-port=many"]) == 2
    assert capsys.readouterr().err.startswith("kvnode agent: -http-port: 'many'")


def test_signals_are_blocked_while_the_agent_loads(monkeypatch: pytest.MonkeyPatch) -> None:
    """Importing the server takes half a second."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, ())
    blocked: set[int] = set()

    def load(*_: object) -> NoReturn:
        blocked.update(signal.pthread_sigmask(signal.SIG_BLOCK, ()))
        raise SettingError("enough")

    monkeypatch.setattr(agent, "load", load)
    with pytest.raises(SystemExit, match="2"):
        main(["agent"])
    assert blocked >= {signal.SIGTERM, signal.SIGINT, signal.SIGHUP}
    assert signal.pthread_sigmask(signal.SIG_BLOCK, ()) == before


def test_python_m_kvnode_runs_the_cli() -> None:
    done = subprocess.run(
        [sys.executable, "-m", "kvnode", "version"], capture_output=True, text=True, check=True
    )
    assert done.stdout.startswith("kvnode v")


def test_flags_after_double_dash_reach_every_node(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Typer must not parse the flags in ``kvnode dev -- --log-level debug``."""
    plans: list[DevClusterPlan] = []

    def foreground(plan: DevClusterPlan, *, to_files: bool) -> int:
        plans.append(plan)
        return 0

    monkeypatch.setattr(dev, "_foreground", foreground)
    with pytest.raises(SystemExit) as ended:
        main(["dev", "--data-dir", str(tmp_path), "--tls", "--", "--log-level", "debug"])
    assert ended.value.code == 0
    assert agent_argv(plans[0], 0)[-2:] == ["--log-level", "debug"]
    assert f"--tls-ca-file={tmp_path}/tls/ca.crt" in agent_argv(plans[0], 2)
    assert urls(plans[0])[0] == "https://127.0.0.1:8500"
    made = sorted(path.name for path in (tmp_path / "tls").iterdir())
    assert made == ["ca.crt", "ca.key", "peer-secret", "tls.crt", "tls.key"]
    before = (tmp_path / "tls" / "ca.crt").read_bytes()
    make_certificates(plans[0])
    assert (tmp_path / "tls" / "ca.crt").read_bytes() == before, "a restart reuses them"
