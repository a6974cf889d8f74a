"""The public keys of issuers, remembered for some minutes.

Anybody may try to log in, with any text as a token. So that nobody can make this node ask an issuer as often
as they like, there is one question to each at a time, and a pause before the next one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Final, NamedTuple

_KEPT_S: Final = 300.0
"""So an issuer's key is good for so long after it was withdrawn."""
_PAUSE_S: Final = 5.0
"""Between two questions, when no known key fits, or when the last one failed."""
_SOURCES_MAX: Final = 100
"""So many are remembered."""


class Source(NamedTuple):
    """Where an issuer's keys are found."""

    url: str
    authority: str | None
    """The CA that vouches for it, as PEM; None: one that the system trusts."""
    is_issuer: bool
    """It is the issuer's own URL, and a document below it says where the keys are."""


class KeySet(NamedTuple):
    """What was found there."""

    keys: tuple[tuple[str | None, Any], ...]
    """Each with its id, if it has one."""
    issuer: str | None = None
    """The only one whose tokens count; None: nothing was said of it."""


class KeySets:
    """The keys of all issuers that somebody has asked for."""

    def __init__(self, fetch: Callable[[Source], Coroutine[Any, Any, KeySet]]) -> None:
        """Know nothing yet; ``fetch`` asks an issuer, for a limited time."""
        self._fetch = fetch
        self._asked: dict[Source, tuple[float, asyncio.Task[KeySet]]] = {}
        """When, and what came of it."""

    async def find(self, source: Source, *, anew: bool = False) -> KeySet:
        """Return the keys; ``anew``: those that are known do not fit, and there may be newer ones.

        Raises:
            Exception: What ``fetch`` has raised, now or a moment ago.
        """
        loop = asyncio.get_running_loop()
        asked_at, task = self._asked.get(source, (0.0, None))
        if task is None or (task.done() and loop.time() - asked_at >= _age_max_s(task, anew=anew)):
            self._asked.pop(source, None)
            if len(self._asked) >= _SOURCES_MAX:
                del self._asked[next(iter(self._asked))]
            # A task of its own: the question goes on when whoever asked first hangs up.
            task = loop.create_task(self._fetch(source), name="keys of an issuer")
            task.add_done_callback(_has_failed)  # else asyncio complains when nobody waited for it
            self._asked[source] = (loop.time(), task)
        return await asyncio.shield(task)


def _age_max_s(task: asyncio.Task[KeySet], *, anew: bool) -> float:
    return _PAUSE_S if anew or _has_failed(task) else _KEPT_S


def _has_failed(task: asyncio.Task[KeySet]) -> bool:
    return task.cancelled() or task.exception() is not None
