"""Readers of several folders or pages see a state that existed, although a write follows each request."""

import asyncio
import itertools
import json
from base64 import b64encode
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from typer.testing import CliRunner

from kvnode.cli.app import app
from kvnode.cli.watching.together import WatchTarget, read_together
from kvnode.client import KvnodeClient
from kvnode.client.listing import read_tree
from kvnode.client.network.requester import Requester
from kvnode.errors import NotNow
from tests.cli.shared_nodes import MANAGEMENT
from tests.support.consul import running_consul
from tests.support.processes import Agent

pytestmark = pytest.mark.slow


def start_node(folder: Path, *flags: str) -> Iterator[str]:
    with Agent("--dev", "--http-port=0", "--peer-port=0", *flags, cwd=folder) as node:
        yield node.ready()


@pytest.fixture(scope="module")
def forgetful(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A node with small pages and no history."""
    flags = "--history-entries-max=0", "--list-bytes-max=4096"
    yield from start_node(tmp_path_factory.mktemp("node"), *flags)


@pytest.fixture(
    scope="module", params=["kvnode", pytest.param("consul", marks=pytest.mark.integration)]
)
def address(request: pytest.FixtureRequest, tmp_path_factory) -> Iterator[str]:
    if request.param == "kvnode":
        yield request.getfixturevalue("forgetful")
        return
    with running_consul(tmp_path_factory.mktemp("consul"), {}) as wire:
        yield f"127.0.0.1:{wire.port}"


@pytest.fixture
def busy(monkeypatch: pytest.MonkeyPatch) -> None:
    """After each request, count up in ``t/a/n`` and ``t/z/n``, and move a key between these folders."""
    request, numbers = Requester.request, itertools.count()

    async def request_and_write(self: Requester, *arguments: Any, **options: Any) -> Any:
        try:
            return await request(self, *arguments, **options)
        finally:
            number = next(numbers)
            source, target = ("t/a/", "t/z/") if number % 2 else ("t/z/", "t/a/")
            steps = [
                {"Verb": "set", "Key": folder + "n", "Value": b64encode(b"%d" % number).decode()}
                for folder in (source, target)
            ]
            steps += [
                {"Verb": "delete-tree", "Key": source + "moving"},
                {"Verb": "set", "Key": target + "moving", "Value": "MQ=="},
            ]
            body = json.dumps([{"KV": step} for step in steps]).encode()
            await request(self, "PUT", "/v1/txn", body=body)

    monkeypatch.setattr(Requester, "request", request_and_write)


def invoke(address: str, *words: str) -> str:
    done = CliRunner().invoke(app, words, env={"KVNODE_HTTP_ADDR": address})
    assert done.exit_code == 0, (done.output, done.exception)
    return done.stdout


@pytest.mark.parametrize("padding", [0, 70])
@pytest.mark.parametrize(
    "text",
    [
        "{{ keys('t/a/').n == keys('t/z/').n }} {{ keys('t/a/')|length + keys('t/z/')|length - 2 }}",
        "{{ key('t/a/n') == key('t/z/n') }} {{ key('t/a/moving', '') }}{{ key('t/z/moving', '') }}",
        "{{ key('t/a/n') == keys('t/z/').n }} {{ key('t/a/moving', '') or key('t/z/moving') }}",
    ],
)
def test_render_sees_whole_transactions(address, busy, tmp_path: Path, text: str, padding) -> None:
    quiet = f"{{% for n in range({padding}) %}}{{{{ key('quiet/%d' % n, '') }}}}{{% endfor %}}"
    (template := tmp_path / "a.j2").write_text(quiet + text)
    invoke(address, "kv", "put", "t/other", "1")
    assert invoke(address, "render", str(template)) == "True 1"


async def check_scattered_writes(kv: KvnodeClient, writer: KvnodeClient, names: list[str]) -> None:
    """After each request of the reader, move a unit between two of the keys. Their sum stays 0."""
    values, request, numbers = dict.fromkeys(names, 0), kv.requester.request, itertools.count()

    async def store(keys: tuple[str, ...]) -> None:
        transaction = writer.transaction()
        for key in keys:
            transaction.put(key, str(values[key]))
        await transaction.commit()

    async def request_and_write(*arguments: Any, **options: Any) -> Any:
        try:
            return await request(*arguments, **options)
        finally:
            async with writing:
                at = next(numbers) * 7
                keys = names[at % len(names)], names[(at + len(names) // 2) % len(names)]
                values[keys[0]] += 1
                values[keys[1]] -= 1
                await store(keys)

    for keys in itertools.batched(names, 64, strict=False):
        await store(keys)
    targets, writing = [WatchTarget(name, is_prefix=False) for name in names], asyncio.Lock()
    earlier = {target: await target.fetch(kv, None, 0) for target in targets}
    with mock.patch.object(kv.requester, "request", request_and_write):
        states = await read_together(kv, earlier)
    read = [int(pair.value) for state in states.values() for pair in state.results]
    assert (len(read), sum(read), any(read)) == (len(names), 0, True)


@pytest.mark.parametrize("pattern", ["hb/{}", "{}/hb"])
async def test_writes_to_more_keys_than_a_transaction_takes(address: str, pattern: str) -> None:
    async with KvnodeClient(address) as kv, KvnodeClient(address) as writer:
        await check_scattered_writes(kv, writer, list(map(pattern.format, range(130))))


async def test_scattered_writes_need_only_access_to_the_keys(node_with_acls: str, admin) -> None:
    names = [f"scattered/{number}" for number in range(130)]
    rules = "\n".join(f'key "{name}" {{ policy = "read" }}' for name in names)
    await asyncio.to_thread(admin, "acl policy create --name scattered --rules -", stdin=rules)
    created = await asyncio.to_thread(admin, "acl token create --policy-name scattered -o json")
    async with (
        KvnodeClient(node_with_acls, token=json.loads(created.stdout)["SecretID"]) as kv,
        KvnodeClient(node_with_acls, token=MANAGEMENT) as writer,
    ):
        await check_scattered_writes(kv, writer, names)
        await writer.delete_tree("scattered/")


def test_exec_sees_whole_transactions(address: str, busy: None) -> None:
    invoke(address, "kv", "put", "t/other", "1")
    with mock.patch("os.execvpe"), mock.patch("kvnode.cli.commands.watch.variables") as variables:
        variables.return_value = {}
        invoke(address, "exec", "t/a/", "t/z/", "env")
    first, second = (
        {i.key: i.value for i in items} for items in variables.call_args.args[0].values()
    )
    assert (first["n"], "moving" in first) == (second["n"], "moving" not in second)


async def fill(kv: KvnodeClient, name: str) -> None:
    transaction = kv.transaction().delete_tree("t/m")
    for number in range(60):
        transaction.put(f"t/m/{name}{number}", "x" * 100)
    await transaction.commit()


async def check_pages(kv: KvnodeClient) -> None:
    for _ in range(2):
        pairs = {pair.key: pair.value for pair in await read_tree(kv.requester, "t/")}
        assert pairs["t/a/n"] == pairs["t/z/n"]
        assert ("t/a/moving" in pairs) != ("t/z/moving" in pairs)
        assert [value for key, value in pairs.items() if "/m/" in key] == [b"x" * 100] * 60


async def test_pages_show_one_state_without_the_history(forgetful: str, busy: None) -> None:
    async with KvnodeClient(forgetful) as kv:
        await fill(kv, "é")
        await check_pages(kv)
        await fill(kv, "long" * 20)
        with pytest.raises(NotNow, match="raise list_bytes_max"):
            await read_tree(kv.requester, "t/")


async def test_history_is_read_if_the_names_exceed_a_page(tmp_path: Path, busy: None) -> None:
    for address in start_node(tmp_path, "--list-bytes-max=4096"):
        async with KvnodeClient(address) as kv:
            await fill(kv, "long" * 20)
            await check_pages(kv)


async def test_restore_between_two_pages_does_not_mix_states(tmp_path: Path) -> None:
    request, archives = Requester.request, []

    async def request_and_restore(self: Requester, *arguments: Any, **options: Any) -> Any:
        reply = await request(self, *arguments, **options)
        if archives:
            await request(self, "PUT", "/v1/snapshot", body=archives.pop())
        return reply

    for address in start_node(tmp_path, "--list-bytes-max=4096"):
        async with KvnodeClient(address) as kv:
            await fill(kv, "k")
            archives.append((await kv.requester.request("GET", "/v1/snapshot")).body)
            await kv.put("t/m/k0", "newer")
            with mock.patch.object(Requester, "request", request_and_restore):
                pairs = await read_tree(kv.requester, "t/")
            assert [pair.value for pair in pairs] == [b"x" * 100] * 60
