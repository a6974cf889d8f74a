"""The early notice to the operator that a volume is filling up. It restricts nothing."""

from typing import Final

from kvnode.common.conditions import Severity, declare

_FREE_FRACTION_MIN: Final = 0.1
_FREE_BYTES_ENOUGH: Final = 10 * 2**30

FREE_SPACE: Final = (
    "Grow the volume, or remove other programs' files from it. Deleting keys also helps while the volume has "
    "some space left. No restart is needed; see docs/operations/disk-space.md."
)
SPACE_LOW_MESSAGE: Final = f"less than {_FREE_FRACTION_MIN:.0%} of its volume free"
SPACE_LOW: Final = declare(
    "space_low",
    Severity.PROBLEM,
    meaning=f"The volume has less than {_FREE_FRACTION_MIN:.0%} and less than {_FREE_BYTES_ENOUGH >> 30} GiB "
    "free. No write is rejected until `space_short` replaces this condition.",
    remedy="Grow it, or delete data.",
    urgency=-10,
    stores_writes=True,
)


def is_space_low(free: int | None, size: int, *, is_short: bool) -> bool:
    """Whether ``SPACE_LOW`` holds.

    Args:
        free: The volume's free bytes, or None if they are unknown.
        size: The volume's size in bytes, or 0 if it is unknown.
        is_short: Whether the node reports ``space_short``, which replaces this condition.
    """
    if free is None or is_short:
        return False
    return free < min(size * _FREE_FRACTION_MIN, _FREE_BYTES_ENOUGH)
