"""Logs a periodic warning for each join address that stays unreachable."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

import structlog

_LOG = structlog.get_logger("kvnode.discovery")

PATIENCE_S: Final = 20.0
"""The delay before the first warning, because nodes that start together need some time."""
EVERY_S: Final = 600.0
ADDRESSES_MAX: Final = 1024


@dataclass(slots=True)
class _Silent:
    since: float
    warned: float


class SilentAddresses:
    """Tracks the addresses that did not respond. Call ``note`` after each attempt."""

    def __init__(self) -> None:
        self._silent: dict[str, _Silent] = {}

    def note(self, address: str, problem: str, now: float) -> None:
        """Record the outcome of an attempt. An empty ``problem`` means success."""
        if not problem:
            self._silent.pop(address, None)
            return
        if len(self._silent) >= ADDRESSES_MAX:  # forget the addresses of deleted pods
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
