"""Signal handling of a node's process."""

import asyncio
import os
import signal
import socket
from typing import cast
from unittest.mock import Mock

import pytest

from kvnode.common.process import signals
from kvnode.common.process.event_loop import loop_factory
from kvnode.common.process.logs import Logs
from kvnode.server.agent.process import Process
from kvnode.server.config import Config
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


@pytest.mark.parametrize(
    "factory", [asyncio.new_event_loop, loop_factory()], ids=["asyncio", "uvloop"]
)
def test_stop_signal_counts_once_if_it_arrives_while_the_loop_reads_another(factory, monkeypatch):
    """The other signal is usually the loop monitor's, on a busy node."""
    ended, pending, reloads = [], [signal.SIGTERM], []
    receive = socket.socket.recv

    def receive_then_signal(wakeup, size):
        try:
            return receive(wakeup, size)
        except BlockingIOError:
            if pending:
                signal.raise_signal(pending.pop())
            raise

    async def run():
        process = Process(Config(), cast("Logs", None))
        process.take_signals(asyncio.get_running_loop(), lambda: reloads.append(True))
        signal.raise_signal(signal.SIGHUP)
        await until(process.stop.is_set)
        signal.raise_signal(signal.SIGHUP)  # follows any duplicate
        await until(lambda: len(reloads) == 2)

    monkeypatch.setattr(Process, "_exit", lambda _self, code: ended.append(code))
    monkeypatch.setattr(socket.socket, "recv", receive_then_signal)
    with asyncio.Runner(loop_factory=factory) as runner:
        runner.run(run())
    assert ended == []


@pytest.mark.parametrize("is_stopping", [True, False])
def test_request_to_stop_survives_a_restart_after_healing(is_stopping, monkeypatch):
    monkeypatch.setattr(os, "execv", Mock())
    process = Process(Config(), Mock())
    if is_stopping:
        process.stop.set()
    with signals.held():
        process.start_over()
        if is_pending := signal.SIGTERM in signal.sigpending():
            signal.sigwait([signal.SIGTERM])
    assert is_pending is is_stopping
