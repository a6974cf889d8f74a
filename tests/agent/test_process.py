"""Signal handling of a node's process."""

from __future__ import annotations

import asyncio
import signal
from typing import cast

import pytest

from kvnode.agent.process import Process
from kvnode.config import Config
from kvnode.process.logs import Logs
from tests.support.waiting import until


async def test_only_the_second_signal_interrupts_a_node_that_is_leaving(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A ``preStop`` hook tells the node to leave, and the kubelet then sends SIGTERM."""
    ended: list[int] = []
    monkeypatch.setattr(Process, "_exit", lambda _self, code: ended.append(code))
    process = Process(Config(), cast("Logs", None))
    process.take_signals(asyncio.get_running_loop(), lambda: None)
    process.stop.set()  # as PUT /v1/agent/leave does
    signal.raise_signal(signal.SIGTERM)
    await until(lambda: process.waits_for_majority)
    assert ended == []
    signal.raise_signal(signal.SIGTERM)
    await until(lambda: ended == [1])
