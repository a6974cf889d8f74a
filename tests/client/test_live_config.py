"""``KvnodeClient.live_config``. tests/test_pytest_plugin.py covers an outage of real nodes."""

from __future__ import annotations

import asyncio

import pytest

from kvnode.client import KvnodeClient, LiveConfig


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
