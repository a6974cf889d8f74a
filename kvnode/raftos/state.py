"""The class methods of ``raftos.State``."""

import asyncio
from typing import Any
from urllib.parse import quote

from kvnode.embedded.process import POLL_S
from kvnode.raftos.conf import config
from kvnode.raftos.exceptions import NotALeaderException
from kvnode.raftos.server import get_leader, local_client, wait_until_leader

__all__ = ["NotALeaderException", "State"]


class State:
    """The leader and the replicated values, by name."""

    get_leader = staticmethod(get_leader)
    wait_until_leader = staticmethod(wait_until_leader)

    @staticmethod
    async def wait_for_election_success() -> None:
        """Wait until a leader is known."""
        while get_leader() is None:  # noqa: ASYNC110 - another thread updates the status
            await asyncio.sleep(POLL_S)

    @staticmethod
    async def get_value(name: str) -> Any:
        """Return a value. Raises ``KeyError`` if it was never set."""
        pair = await (await local_client()).get(key_of(name))
        if pair is None:
            raise KeyError(name)
        return config.serializer.unpack(pair.value)

    @staticmethod
    async def set_value(name: str, value: Any) -> None:
        """Replace a value."""
        await (await local_client()).put(key_of(name), config.serializer.pack(value))


def key_of(name: str) -> str:
    """Return the key that stores a replicated value."""
    return "raftos/" + quote(name, safe="")
