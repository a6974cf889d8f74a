"""raftos's API on one node. tests/test_examples.py covers a cluster."""

import asyncio
from contextlib import closing
from pathlib import Path
from unittest.mock import patch

import pytest

from kvnode import raftos
from kvnode.client import KvnodeClient
from kvnode.errors import PermissionDenied, SettingError
from tests.support.ports import free_ports


@pytest.fixture(autouse=True)
def default_settings():
    with patch.dict(vars(raftos.config)):
        yield


def test_other_imports_of_a_program_need_no_change() -> None:
    import raftos.serializers
    from raftos.replicator import Replicated

    assert Replicated is raftos.Replicated
    assert raftos.config.serializer is raftos.serializers.MessagePackSerializer
    assert raftos.state.NotALeaderException is raftos.exceptions.NotALeaderException


def test_unknown_setting_logs_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    raftos.configure({"loop": object(), "election_timeout_min": 300})
    assert caplog.messages == ["election_timeout_min: not a setting of raftos or kvnode"]


def test_published_http_port_stays_open_with_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    raftos.configure({"secret_key": b"secret", "http_port": 8500})
    assert not raftos.conf.settings_of("127.0.0.1:1", []).loaded.config.acl_enabled
    assert "does not protect the HTTP port" in caplog.text


TLS = {"tls_cert_file": "c", "tls_key_file": "k", "tls_ca_file": "a"}
KEY = {"secret_key": b"secret"}
PLAIN = {"cryptor": raftos.cryptors.DummyCryptor}


@pytest.mark.parametrize(
    "settings",
    [
        KEY,
        KEY | TLS | {"tls_peers": "off"},
        KEY | TLS | {"tls_peers": "prefer"},
        {"cryptor": raftos.cryptors.Cryptor},
    ],
)
async def test_request_for_encryption_is_an_error_without_tls(settings: dict[str, object]) -> None:
    raftos.configure(settings)
    with pytest.raises(SettingError, match=r"tls_cert_file.*DummyCryptor"):
        await raftos.register("10.0.0.1:1", cluster=["10.0.0.2:1"])
    assert not raftos.server.Node.nodes


@pytest.mark.parametrize(
    ("host", "settings"),
    [
        ("10.0.0.1", {}),
        ("10.0.0.1", KEY | TLS),
        ("10.0.0.1", KEY | PLAIN),
        ("10.0.0.1", KEY | PLAIN | {"acl_enabled": True, "acl_default_policy": "deny"}),
        ("127.0.0.1", KEY),
    ],
)
def test_program_without_unwanted_plain_text_starts(host: str, settings: dict[str, object]) -> None:
    raftos.configure(settings)
    node = raftos.conf.settings_of(f"{host}:1", [f"{host}:2"]).loaded.config
    assert bool(node.peer_secret) is node.acl_enabled is ("secret_key" in settings)


def test_misspelled_callback_is_rejected() -> None:
    with pytest.raises(SettingError, match="on_leadr: not a setting"):
        raftos.configure({"on_leadr": print, "step_down_missed_heartbeats": 3})


def test_stop_leaves_no_task_in_a_loop_that_is_not_running(monkeypatch: pytest.MonkeyPatch) -> None:
    member = raftos.server.Node("127.0.0.1:1", [])
    monkeypatch.setattr(raftos.server.Node, "nodes", [member])
    with closing(asyncio.new_event_loop()) as loop:
        member._task = loop.create_task(asyncio.Event().wait())
        raftos.stop()
        assert not asyncio.all_tasks(loop)


@pytest.mark.slow
async def test_replicated_objects_and_callbacks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    roles: asyncio.Queue[str] = asyncio.Queue()
    monkeypatch.setattr(raftos.config, "log_path", tmp_path)
    monkeypatch.setattr(raftos.config, "on_leader", lambda: roles.put("leader"))  # a coroutine
    monkeypatch.setattr(raftos.config, "on_follower", lambda: roles.put_nowait("follower"))
    raftos.configure({"secret_key": b"secret"})
    address = f"127.0.0.1:{free_ports(1)[0]}"
    registering = asyncio.create_task(raftos.register(address, cluster=[]))
    try:
        value = raftos.Replicated(name="a//b", default=5)
        assert await value.get() == 5, "an operation waits for the registration"
        await value.set({1: b"\xff"})
        assert await value.get() == {1: b"\xff"}
        await raftos.wait_until_leader(address)
        await raftos.State.wait_for_election_success()
        assert await raftos.State.get_value("a//b") == value.value
        with pytest.raises(KeyError):
            await raftos.State.get_value("missing")
        async with KvnodeClient(raftos.server.Node.nodes[0].process.url) as stranger:
            for path in ("/v1/kv/raftos/ages", "/v1/acl/bootstrap", "/v1/agent/leave"):
                with pytest.raises(PermissionDenied):
                    await stranger.request("PUT", path)

        ages = raftos.ReplicatedDict(name="ages")
        await asyncio.gather(*(ages.update({name: 1}) for name in "abc"))
        assert (await ages.pop("a", 0), await ages.pop("a", 0)) == (1, 0)
        await ages.delete("b")
        with pytest.raises(KeyError):
            await ages.delete("b")
        assert [*await ages.keys(), *await ages.values(), *await ages.items()] == ["c", 1, ("c", 1)]
        assert (await ages["c"], await ages.length()) == (1, 1)

        jobs = raftos.ReplicatedList(name="jobs")
        await jobs.append([1])
        await jobs.extend(range(2))
        assert (await jobs[:2], await jobs.length()) == ([[1], 0], 3)
        assert await raftos.ReplicatedList(name="other").get() == []
        while await roles.get() != "leader":
            pass
    finally:
        await registering
        raftos.stop()
    assert await roles.get() == "follower"
    assert raftos.get_leader() is None
    await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})
