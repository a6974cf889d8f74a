"""Logs a periodic warning for each join address that stays unreachable."""

from typing import Final

import structlog

_LOG = structlog.get_logger("kvnode.discovery")

PATIENCE_S: Final = 20.0
"""The delay before the first warning, because nodes that start together need some time."""
EVERY_S: Final = 600.0
ADDRESSES_MAX: Final = 1024


class SilentAddresses:
    """Tracks the addresses that did not respond. Call ``note`` after each attempt."""

    def __init__(self) -> None:
        self._silent: dict[str, tuple[float, float]] = {}
        """The times of the first failure and of the latest warning, by address."""

    def note(self, address: str, problem: str, now: float) -> None:
        """Record the outcome of an attempt. An empty ``problem`` means success."""
        if not problem:
            self._silent.pop(address, None)
            return
        if len(self._silent) >= ADDRESSES_MAX:  # forget the addresses of deleted pods
            self._silent.clear()
        since, warned = self._silent.setdefault(address, (now, float("-inf")))
        if now - since >= PATIENCE_S and now - warned >= EVERY_S:
            self._silent[address] = since, now
            for_s = round(now - since)
            _LOG.warning("join_address_silent", address=address, reason=problem, for_s=for_s)
