"""``kvnode lock``: signals that come while the command is being started."""

from __future__ import annotations

import asyncio
import os
import signal
from typing import Any

import pytest

from kvnode.cli.children.child import Child
from kvnode.cli.children.user_command import Program


async def test_a_signal_before_the_command_is_known_to_run_is_the_commands(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It may have set its traps by itself when the signal comes."""
    program = Program(("sh", "-c", "sleep 60"))
    really_start = Child.start

    async def start(*arguments: Any, **options: Any) -> Child:
        child = await really_start(*arguments, **options)
        program._forward(signal.SIGTERM)
        return child

    monkeypatch.setattr(Child, "start", start)
    async with asyncio.timeout(20):
        await program.start(os.environ)
        assert await program.ended() == 128 + signal.SIGTERM
