"""The part of the history's limits that retained changes may use."""

from typing import NamedTuple


class Share(NamedTuple):
    """A number of changes, and their size in bytes."""

    rows: int
    size: int

    @classmethod
    def of_limits(cls, rows_max: int, bytes_max: int) -> Share:
        """Return three quarters of the limits. The window gets all that is not in use."""
        return cls(rows_max * 3 // 4, bytes_max * 3 // 4)
