"""What signals do to a node's process."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Callable
from typing import cast

import pytest

from kvnode.agent.process import Process
from kvnode.config import Config
from kvnode.process.logs import Logs


async def until(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(10):
        while not condition():  # noqa: ASYNC110 - a signal changes it
            await asyncio.sleep(0.001)


async def test_a_node_that_leaves_is_ended_at_once_by_the_second_signal_only(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A ``preStop`` hook asks it to leave; the kubelet then sends SIGTERM, as it always does."""
    ended: list[int] = []
    monkeypatch.setattr(Process, "_exit", lambda _self, code: ended.append(code))
    process = Process(Config(), cast("Logs", None))
    process.take_signals(asyncio.get_running_loop(), lambda: None)
    process.stop.set()  # as PUT /v1/agent/leave does
    signal.raise_signal(signal.SIGTERM)
    await until(lambda: process.is_patient)
    assert ended == []
    signal.raise_signal(signal.SIGTERM)
    await until(lambda: ended == [1])
