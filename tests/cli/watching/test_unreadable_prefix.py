"""Commands fail, and watchers keep their state, when the token may read nothing under the prefix."""

import asyncio
import json
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import aclosing
from pathlib import Path

import pytest
from typer.testing import CliRunner

from kvnode.cli.app import app
from kvnode.cli.fast_start import commands
from kvnode.cli.watching import key_watcher
from kvnode.cli.watching.key_watcher import KeyWatcher
from kvnode.cli.watching.together import WatchTarget
from kvnode.client import KvnodeClient
from tests.support.processes import Agent
from tests.support.waiting import HANG_S

pytestmark = pytest.mark.slow
MANAGEMENT = "11111111-1111-4111-8111-111111111111"
RULES = 'key_prefix "app/" { policy = "read" }'


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    node = Agent(
        "--dev", "--http-port=0", "--peer-port=0", "--acl-enabled", "--acl-default-policy=deny",
        f"--acl-initial-management={MANAGEMENT}", cwd=tmp_path_factory.mktemp("node"),
    )  # fmt: skip
    with node:
        yield node.ready()


def put(address: str, path: str, document: object) -> dict:
    request = urllib.request.Request(
        f"{address}/v1/{path}", json.dumps(document).encode(), method="PUT"
    )
    request.add_header("X-Consul-Token", MANAGEMENT)
    with urllib.request.urlopen(request, timeout=HANG_S) as response:
        return json.load(response)


@pytest.mark.parametrize(
    "line",
    [
        "kv export app/",
        "kv list app/",
        "kv list app/ --count",
        "kv list app/ --limit 5",
        "kv get --recurse app/",
        "kv changes --initial app/",
        "kv import --prefix app/ --dry-run a=1",
        "render in.j2 out --run touch_ran",
        "render --watch in.j2 out",
        "sync --once app/ out",
        "sync app/ out",
        "exec app/ no-such-program",
        "exec --watch app/ no-such-program",
    ],
)
def test_command_fails_without_output(
    address: str, line: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("signal.signal", lambda *_: None)  # watchers would install a handler here
    Path("in.j2").write_text("{% for name in keys('app/') %}{{ name }}{% endfor %}")
    words = [word.replace("_", " ") for word in line.split()]
    result = CliRunner().invoke(app, words, env={"KVNODE_HTTP_ADDR": address})
    assert (result.exit_code, result.stdout) == (2, "")
    assert "Permission denied" in result.stderr
    assert [file.name for file in tmp_path.iterdir()] == ["in.j2"]


@pytest.mark.parametrize("lacking", ["service", "node", "nothing"])
def test_render_keeps_its_file_if_a_service_is_unreadable(
    address: str, tmp_path: Path, lacking: str
) -> None:
    rules = [f'{kind} "b" {{ policy = "read" }}' for kind in ("service", "node") if kind != lacking]
    put(address, "acl/policy", {"Name": lacking, "Rules": "\n".join(rules)})
    secret = put(address, "acl/token", {"Policies": [{"Name": lacking}]})["SecretID"]
    template, out = tmp_path / "in.j2", tmp_path / "out"
    template.write_text("{{ service('b') }}")
    out.write_text("good")
    words = ["render", f"--http-addr={address}", f"--token={secret}", str(template), str(out)]
    result = CliRunner().invoke(app, words)
    assert (result.exit_code, out.read_text()) == (
        (0, "[]") if lacking == "nothing" else (2, "good")
    )
    assert (f"requires {lacking}:read" in result.stderr) == (lacking != "nothing")


def test_fast_start_fails_too(address: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert commands.run(["kv", "list", "--http-addr", address, "app/"]) == 2
    assert "no key under 'app/' may be read" in capsys.readouterr().err


async def test_sync_keeps_its_files_while_the_policy_is_gone(address: str, tmp_path: Path) -> None:
    policy = put(address, "acl/policy", {"Name": "sync", "Rules": RULES})
    secret = put(address, "acl/token", {"Policies": [{"Name": "sync"}]})["SecretID"]
    put(address, "kv/app/a", 1)
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "kvnode", "sync", "--http-addr", address, "--token", secret,
        "app/", str(tmp_path / "out"), stderr=asyncio.subprocess.PIPE,
    )  # fmt: skip
    try:
        assert b"1 files" in await process.stderr.readline()
        put(address, f"acl/policy/{policy['ID']}", {"Name": "sync", "Rules": ""})
        put(address, "kv/app/a", 2)
        assert b"Permission denied" in await process.stderr.readline()
        assert (tmp_path / "out/a").read_text() == "1"
        put(address, f"acl/policy/{policy['ID']}", {"Name": "sync", "Rules": RULES})
        await process.stderr.readuntil(b"has changed: 1 files")
        assert (tmp_path / "out/a").read_text() == "2"
    finally:
        process.kill()
        await process.communicate()


async def test_running_watcher_waits_for_a_prefix_that_it_needs_later(
    address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    policy = put(address, "acl/policy", {"Name": "render", "Rules": RULES})
    secret = put(address, "acl/token", {"Policies": [{"Name": "render"}]})["SecretID"]
    put(address, "kv/more/a", 1)
    wider = {"Name": "render", "Rules": 'key_prefix "" { policy = "read" }'}
    monkeypatch.setattr(key_watcher, "SETTLE_S", 0.01)
    monkeypatch.setattr(
        key_watcher, "print_message", lambda _: put(address, f"acl/policy/{policy['ID']}", wider)
    )
    async with (
        KvnodeClient(address, token=secret) as client,
        aclosing(KeyWatcher(client, lasting=True)) as follower,
    ):
        await follower.read(WatchTarget("app/", is_prefix=True))
        put(address, "kv/app/more", 1)
        await follower.changed()
        assert len(await follower.read(WatchTarget("more/", is_prefix=True))) == 1
