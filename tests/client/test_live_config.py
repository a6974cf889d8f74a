"""``KvnodeClient.live_config``. tests/test_pytest_plugin.py covers an outage of real nodes."""

import asyncio

import pytest

from kvnode.client import KvnodeClient, LiveConfig
from tests.support.waiting import until


async def test_mapping_is_complete_and_follows_transactions_as_a_whole(
    kv: KvnodeClient, caplog: pytest.LogCaptureFixture
) -> None:
    await kv.transaction().put("app/", "").put("app/a", "ü").put("apple", "x").commit()
    states: asyncio.Queue[dict[str, str]] = asyncio.Queue()

    async def on_change(config: LiveConfig) -> None:
        states.put_nowait(dict(config))
        raise ValueError("a bug in the callback")

    async with kv.live_config("app", on_change=on_change) as config:
        assert config == {"a": "ü"}
        assert config.is_current
        before = config.snapshot()
        await kv.transaction().delete("app/a").put("app/b", "1").put("app/c/d", "").commit()
        assert await states.get() == {"b": "1", "c/d": ""}
        await kv.delete_tree("app/")
        assert await states.get() == {}
    assert before == {"a": "ü"}
    assert not config.is_current
    assert "a bug in the callback" in caplog.text


async def test_changes_during_a_callback_are_applied_and_reported_once(kv: KvnodeClient) -> None:
    """The last change restores the value with which the call began, but the call may have read another."""
    resume = asyncio.Event()
    calls: list[str] = []

    async def on_change(config: LiveConfig) -> None:
        calls.append(config["x"])
        await resume.wait()

    async with kv.live_config("app", on_change=on_change) as config:
        for value in "1231":
            await kv.put("app/x", value)
            await until(lambda value=value: calls and config["x"] == value)
        assert calls == ["1"]
        resume.set()
        await asyncio.sleep(2)
        assert calls == ["1", "1"]
