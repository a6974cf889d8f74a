"""``kvnode lock``: signals that arrive while the command is starting."""

import asyncio
import os
import signal
from typing import Any

import pytest

from kvnode.cli.children.child import Child
from kvnode.cli.children.user_command import Program
from tests.support.waiting import HANG_S

pytestmark = pytest.mark.integration


async def test_signal_during_start_is_forwarded_to_the_command(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The command may already have installed its handlers when the signal arrives."""
    program = Program(("sh", "-c", "sleep 60"))
    really_start = Child.start

    async def start(*arguments: Any, **options: Any) -> Child:
        child = await really_start(*arguments, **options)
        program._forward(signal.SIGTERM)
        return child

    monkeypatch.setattr(Child, "start", start)
    async with asyncio.timeout(HANG_S):
        await program.start(os.environ)
        assert await program.ended() == 128 + signal.SIGTERM
