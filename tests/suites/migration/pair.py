"""A real Consul and a kvnode process, with the commands that copy and compare them."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from typer.testing import CliRunner, Result

from kvnode.cli.app import app
from tests.suites.migration.api import Api
from tests.support.consul import running_consul
from tests.support.http.endpoint import MANAGEMENT
from tests.support.processes import Agent
from tests.support.waiting import block_until

ACL = {
    "enabled": True,
    "default_policy": "deny",
    "tokens": {"master": MANAGEMENT, "agent": MANAGEMENT},
}
BASE = {"primary_datacenter": "dc1", "acl": ACL}


def invoke(api: Api, *words: str) -> Result:
    """Run a command in this process."""
    environment = {
        "KVNODE_HTTP_ADDR": api.url,
        "CONSUL_HTTP_TOKEN": api.token,
        "KVNODE_OTHER_TOKEN": MANAGEMENT,
    }
    return CliRunner().invoke(app, words, env=environment, catch_exceptions=False)


@contextmanager
def consul_node(folder: Path, settings: dict[str, Any]) -> Iterator[Api]:
    """Run Consul with ACLs, by default as the server ``web1``."""
    settings = {"node_name": "web1", **BASE, **settings}
    with running_consul(folder, settings) as wire:
        api = Api(f"http://127.0.0.1:{wire.port}")
        block_until(lambda: api("GET", f"health/node/{settings['node_name']}"))
        yield api


@contextmanager
def kvnode_node(folder: Path, settings: dict[str, Any], *flags: str) -> Iterator[Api]:
    """Run kvnode with ACLs and a configuration in Consul's format."""
    folder.mkdir(exist_ok=True)
    file = folder / "config.json"
    file.write_text(json.dumps({"node_name": "n1", **BASE, **settings}))
    listeners = ("--bind=127.0.0.1", "--http-port=0", "--peer-port=0", "--dns-port=0")
    with Agent(f"--config-file={file}", *listeners, *flags, cwd=folder) as node:
        yield Api(node.ready())


class Pair(NamedTuple):
    old: Api
    new: Api

    def copy(self, folder: Path) -> None:
        file = str(folder / "consul.snap")
        assert invoke(self.old, "snapshot", "save", file).exit_code == 0
        restored = invoke(self.new, "snapshot", "restore", "--migrate", "--replace-keys", file)
        assert restored.exit_code == 0, restored.output

    def check(self, *options: str) -> dict[str, list[str]]:
        """Return the problems, the notes and the gaps, each as ``subject: message``."""
        result = invoke(self.new, "migrate", "check", self.old.url, "-o", "json", *options)
        report = json.loads(result.stdout)
        assert report["complete"], report
        assert MANAGEMENT not in result.output
        assert "hunter2" not in result.output
        lines = {
            level: [
                f"{subject}: {text}" for subject, texts in report[level].items() for text in texts
            ]
            for level in ("problems", "notes", "not_compared")
        }
        assert (result.exit_code, report["safe"]) == (
            (1, False) if lines["problems"] else (0, True)
        )
        return lines


def assert_names(lines: list[str], text: str) -> None:
    assert any(text in line for line in lines), (text, lines)
