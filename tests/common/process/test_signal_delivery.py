"""A signal reaches its callback even if the loop's wakeup socket cannot carry it."""

import asyncio
import signal

import pytest

from kvnode.common.process.event_loop import loop_factory, on_signal
from tests.support.waiting import until


@pytest.fixture
def runner():
    with asyncio.Runner(loop_factory=loop_factory()) as runner:
        yield runner


def test_signal_between_two_runs_of_the_loop_is_delivered(runner):
    """A node runs its loop a second time to heal corrupt data."""
    calls = []

    async def register():
        on_signal(runner.get_loop(), signal.SIGHUP, lambda: calls.append(True))

    runner.run(register())
    signal.raise_signal(signal.SIGHUP)
    runner.run(until(lambda: calls == [True]))


def test_signal_is_delivered_after_others_have_filled_the_wakeup_socket(runner):
    """Process 1 gets a SIGCHLD for each orphan, and the socket holds about 300 signals."""
    calls = []

    async def run():
        on_signal(runner.get_loop(), signal.SIGUSR2, lambda: None)
        on_signal(runner.get_loop(), signal.SIGHUP, lambda: calls.append(True))
        for _ in range(2000):
            signal.raise_signal(signal.SIGUSR2)
        signal.raise_signal(signal.SIGHUP)
        await until(lambda: calls == [True])

    runner.run(run())


def test_signal_is_ignored_while_the_loop_closes(runner):
    async def register():
        on_signal(runner.get_loop(), signal.SIGHUP, pytest.fail)
        return signal.getsignal(signal.SIGHUP)

    handler = runner.run(register())
    runner.close()
    handler(signal.SIGHUP, None)
