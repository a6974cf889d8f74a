"""Limits the log lines of one event per period, so that a noisy subject cannot displace the others."""

from collections import Counter
from collections.abc import Hashable
from typing import Any, Final

SUBJECT_LINES_MAX: Final = 10
SHARED_LINES_MAX: Final = 500
"""After this many lines, only the first line of each group is admitted."""
LINES_MAX: Final = 1000
"""It also limits the tables, because only an admitted line adds to them."""


class LineBudget:
    """The lines of one period. A subject is, for example, a check, and its group is the service.

    Attributes:
        withheld: The latest rejected line of each subject that has an admitted one. The caller logs these
            when the period ends, because the log would otherwise end with an outdated state. Their field
            ``repeats`` counts the subject's rejected lines.
        dropped: The number of rejected lines of all other subjects.
    """

    def __init__(self) -> None:
        self.withheld: dict[Hashable, dict[str, Any]] = {}
        self.dropped = 0
        self._lines = 0
        self._subjects: Counter[Hashable] = Counter()
        self._groups: set[Hashable] = set()

    def admit(self, group: Hashable, subject: Hashable, fields: dict[str, Any]) -> bool:
        """Count a line, and return whether to log it now."""
        limit = SHARED_LINES_MAX if group in self._groups else LINES_MAX
        earlier = self.withheld.get(subject)
        if not earlier and self._lines < limit and self._subjects[subject] < SUBJECT_LINES_MAX:
            self._lines += 1
            self._subjects[subject] += 1
            self._groups.add(group)
            return True
        if subject in self._subjects:
            self.withheld[subject] = fields | {"repeats": earlier["repeats"] + 1 if earlier else 1}
        else:
            self.dropped += 1
        return False
