"""Remembers the latest changes of health checks, in this node's memory.

A check's modify index cannot serve instead, because it also advances with the check's output.
"""

from collections import Counter, deque
from collections.abc import Iterable
from typing import Final, NamedTuple

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.store.encoding.catalog import Check, Service, affects_services, fold

REMEMBERED_MAX: Final = 10_000


class _Change(NamedTuple):
    at: int
    """The index of the change, or a later one for a removal."""
    owner: int
    """The hash of the check's node and service ID, which can have several KiB."""
    is_status: bool


class ChangeSummary(NamedTuple):
    """The remembered changes of each node and instance."""

    complete_after: int
    """Every change above this index is included."""
    latest: dict[int, int]
    counts: Counter[int]

    def last_index(self, service: Service, checks: Iterable[Check], service_index: int) -> int:
        """Return an index after which no check of an instance was added or removed, or changed its status."""
        # The service's index advances with every change of its checks, including the forgotten ones.
        of_service = service_index or self.complete_after
        return max(
            min(of_service, self.complete_after),
            service.create_index,
            *[check.create_index for check in checks],
            *[self.latest.get(owner, 0) for owner in _owners(service)],
        )

    def count(self, service: Service) -> int:
        """Return the number of counted status changes of an instance's checks and its node's."""
        return sum(self.counts[owner] for owner in _owners(service))


class CheckChanges:
    """The latest status changes and removals of checks, in the order of their entries."""

    def __init__(self, index: int) -> None:
        """Start at the store's current index."""
        self._complete_after = index
        self._changes: deque[_Change] = deque()

    def add(self, index: int, check: Check, *, is_status: bool) -> None:
        """Record that a check has changed its status, or else was removed."""
        if not (check.service_id or affects_services(check.node, check.check_id)):
            return
        self._changes.append(_Change(index, hash(fold(check.node, check.service_id)), is_status))
        if len(self._changes) > REMEMBERED_MAX:
            self.missed(self._changes.popleft().at)

    def missed(self, index: int) -> None:
        """Record that changes up to an index may be missing, such as those that a snapshot contains."""
        self._complete_after = max(self._complete_after, index)

    def summary(self, counted_after: int) -> Steps[ChangeSummary]:
        """Summarize the changes. Only the status changes above ``counted_after`` are counted."""
        summary = ChangeSummary(self._complete_after, {}, Counter())
        for at, owner, is_status in list(self._changes):
            summary.latest[owner] = max(at, summary.latest.get(owner, 0))
            summary.counts[owner] += is_status and at > counted_after
            yield
        return summary


def _owners(service: Service) -> Iterable[int]:
    return hash(fold(service.node, "")), hash(fold(service.node, service.service_id))
