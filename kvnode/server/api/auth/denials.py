"""Remembers which clients this node denies, or would deny under the default policy ``deny``.

A client is a token at an address, so the clients without a token are told apart. ``kvnode acl denials``
combines the reports of all members. The table is limited, and a report states the period for which it is
complete.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from kvnode.server.core.acl.permissions import Permission
from kvnode.server.replication.replica.member_reports import DeniedClient, NodeDenials

_CLIENTS_MAX: Final = 5_000
_GAPS_MAX: Final = 16
"""The number of missing permissions that are remembered for each client."""
_GAPS_REPORTED_MAX: Final = 4
_NAME_BYTES_MAX: Final = 256
_FORGOTTEN: Final = "further permissions"

Gap = Permission | str
"""A permission that only the default policy granted, or the reason for an actual denial."""


@dataclass(slots=True)
class _Gaps:
    """When a client last needed each permission that it lacks, oldest first."""

    seen: dict[Gap, float] = field(default_factory=dict)
    kinds: set[str] = field(default_factory=set)
    latest: float = 0.0


class Denials:
    """The table of one node."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._clients: dict[tuple[str, str], _Gaps] = {}
        """By accessor ID and address, least recently seen first."""
        self._complete_since = clock()

    def restart(self) -> None:
        """Record that requests were not observed until now."""
        self._complete_since = self._clock()

    def add(self, accessor: str, address: str, gap: Gap) -> bool:
        """Record a missing permission. Return whether it is the client's first of its kind."""
        gaps = self._clients.pop((accessor, address), None) or _Gaps()
        if len(self._clients) >= _CLIENTS_MAX:
            dropped = self._clients.pop(next(iter(self._clients)))
            self._complete_since = max(self._complete_since, dropped.latest)
        self._clients[accessor, address] = gaps
        if isinstance(gap, str):
            gap = gap[:_NAME_BYTES_MAX]
        elif len(gap.name) > _NAME_BYTES_MAX:
            gap = gap._replace(name=gap.name[:_NAME_BYTES_MAX], below=True)
        if gaps.seen.pop(gap, None) is None and len(gaps.seen) >= _GAPS_MAX:
            oldest = next(each for each in gaps.seen if each != _FORGOTTEN)
            gaps.seen[_FORGOTTEN] = gaps.seen.pop(oldest)
        gaps.seen[gap] = gaps.latest = self._clock()
        if isinstance(gap, str) or gap.kind in gaps.kinds:
            return False
        gaps.kinds.add(gap.kind)
        return True

    def report(
        self, since_s: float, limit: int, has_rule: Callable[[str, Permission], bool]
    ) -> NodeDenials:
        """Return the clients that lacked a permission in the last ``since_s``, most recent first.

        ``has_rule`` tells whether the rules of the token with an accessor ID now grant a permission.
        """
        now = self._clock()
        rows: list[DeniedClient] = []
        older = 0
        for (accessor, address), gaps in reversed(self._clients.items()):
            ages = {
                gap: now - at
                for gap, at in gaps.seen.items()
                if isinstance(gap, str) or not has_rule(accessor, gap)
            }
            recent = [gap for gap, age_s in ages.items() if age_s <= since_s]
            if recent:
                # Each kind of permission is shown before a second name of any.
                one_per_kind = {str(gap).partition(" on ")[0]: gap for gap in recent}
                shown = list(dict.fromkeys([*one_per_kind.values(), *recent]))
                lacks = tuple(map(str, shown[:_GAPS_REPORTED_MAX]))
                rows.append(DeniedClient(accessor, address, lacks, min(ages.values())))
            elif ages:
                older += 1
        return NodeDenials(
            observed_s=now - self._complete_since,
            clients=tuple(rows[:limit]),
            is_truncated=len(rows) > limit,
            older=older,
        )
