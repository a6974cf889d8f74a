"""Logs a warning, once in a while, for each address where nobody answers."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

import structlog

_LOG = structlog.get_logger("kvnode.discovery")

PATIENCE_S: Final = 20.0
"""Before the first warning: nodes that start together need some time."""
EVERY_S: Final = 600.0
ADDRESSES_MAX: Final = 1024


@dataclass(slots=True)
class _Silent:
    since: float
    warned: float


class SilentAddresses:
    """Addresses that did not answer. Call ``note`` after each attempt."""

    def __init__(self) -> None:
        """Begin with none."""
        self._silent: dict[str, _Silent] = {}

    def note(self, address: str, problem: str, now: float) -> None:
        """Note the outcome of an attempt; an empty ``problem`` means that somebody answered."""
        if not problem:
            self._silent.pop(address, None)
            return
        if len(self._silent) >= ADDRESSES_MAX:  # of pods that came and went
            self._silent.clear()
        silent = self._silent.setdefault(address, _Silent(now, float("-inf")))
        if now - silent.since >= PATIENCE_S and now - silent.warned >= EVERY_S:
            silent.warned = now
            _LOG.warning(
                "join_address_silent",
                address=address,
                reason=problem,
                for_s=round(now - silent.since),
            )
