"""Reads the recent writes of a cluster, and plans their reversal."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Iterable
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final, NamedTuple

from kvnode.client.differences import Difference, Plan, compare, is_same, without_locks
from kvnode.client.durations import Moment, moment_parameter
from kvnode.client.requester import Requester
from kvnode.client.results import KVPair, expecting, parse_pair, parse_time
from kvnode.client.routes import kv_path, make_query, next_after
from kvnode.client.sources import HIDDEN, RENAMED, parse_state, read_past, read_present
from kvnode.errors import BadRequest

_PAGE: Final = 5000


@dataclass(frozen=True, slots=True, kw_only=True)
class Write:
    """The changes that one request made under a prefix."""

    index: int
    time: datetime | None
    author: str
    """See ``Revision``."""
    author_name: str = ""
    by: tuple[str, ...]
    """The operations, such as ``put`` or ``delete-tree``."""
    created: int
    changed: int
    deleted: int
    prefix: str
    """The common prefix of the keys."""
    names: tuple[str, ...]
    """The first three keys."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteLog:
    """Recent writes, and how far back the history reaches."""

    writes: tuple[Write, ...]
    """The writes, newest first."""
    has_more: bool
    """Whether the limit may have left out older writes."""
    is_complete: bool
    """Whether the history has every write of the requested period. Otherwise it has only retained ones."""
    is_filtered: bool
    """Whether ACLs may hide keys under the prefix."""
    index: int
    """The cluster's current index."""
    oldest: datetime | None
    """The time of the oldest change in the history, or None if it is not known."""
    all_since: datetime | None
    """The time from which on the history has every change."""


async def read_log(
    requester: Requester, prefix: str, since: Moment | None, limit: float, before: int | None = None
) -> WriteLog:
    """Return up to ``limit`` writes after ``since`` and below the index ``before``."""
    await requester.require_kvnode("the log of writes")
    writes, is_complete = list[Write](), True
    after, start = (
        None if before is None else str(before),
        None if since is None else moment_parameter(since),
    )
    while True:
        query = make_query(since=start, after=after, limit=int(min(_PAGE, limit - len(writes))))
        reply = await requester.request("GET", kv_path(prefix, "/log/"), query, safe=True)
        with expecting("a list of writes", reply.body):
            page, after = json.loads(reply.body), next_after(reply)
            writes += map(_write, page["Writes"])
            is_complete = is_complete and page["IsComplete"]
            if after is None or len(writes) >= limit:
                return WriteLog(
                    writes=tuple(writes),
                    has_more=after is not None,
                    is_complete=is_complete,
                    is_filtered=page["IsFiltered"],
                    index=page["Index"],
                    oldest=parse_time(page["Oldest"] or {}),
                    all_since=parse_time(page["AllSince"] or {}),
                )


def _write(item: dict[str, Any]) -> Write:
    return Write(
        index=item["Index"],
        time=parse_time(item),
        author=item.get("Author", ""),
        author_name=item.get("AuthorName", ""),
        by=tuple(filter(None, item["By"])),
        created=item["Created"],
        changed=item["Changed"],
        deleted=item["Deleted"],
        prefix=item["Prefix"],
        names=tuple(item["Names"]),
    )


class _Effect(NamedTuple):
    """What consecutive writes did to a key. A string is the reason why a state is unknown."""

    key: str
    before: KVPair | str | None
    after: KVPair | str | None
    current: KVPair | None
    is_changed_again: bool


def _is_same_revision(one: KVPair | str | None, other: KVPair | str | None) -> bool:
    if isinstance(one, KVPair) and isinstance(other, KVPair):
        return one.modify_index == other.modify_index
    return one is None and other is None


class UndoPlanner:
    """Plans the reversal of some writes under a prefix."""

    def __init__(self, requester: Requester, prefix: str) -> None:
        self._requester = requester
        self._prefix = prefix
        self._gaps: dict[str, str] = {}

    async def plan(self, writes: Iterable[int | range]) -> Plan:
        """Return the changes that give each key its state before the first of the writes."""
        await self._requester.require_kvnode("undo")
        effects: dict[str, _Effect] = {}
        for span in _spans(writes):
            for key, effect in (await self._effects(span)).items():
                if (earlier := effects.get(key)) is not None:
                    is_interleaved = not _is_same_revision(earlier.after, effect.before)
                    is_again = effect.is_changed_again or is_interleaved
                    # An interleaved write is remembered as an unknown state, which matches no later one.
                    after = "interleaved" if is_interleaved else effect.after
                    effects[key] = _Effect(key, earlier.before, after, effect.current, is_again)
                else:
                    effects[key] = effect
        changes, conflicts, skipped = list[Difference](), list[Difference](), {}
        for key, before, _, current, is_changed_again in sorted(effects.values()):
            if isinstance(before, str):
                skipped[key] = before
            elif not is_same(current, before):
                (conflicts if is_changed_again else changes).append(
                    Difference(key, current, before)
                )
        return without_locks(
            Plan(
                changes=tuple(changes),
                conflicts=tuple(conflicts),
                skipped=skipped,
                gaps=self._gaps,
                unchanged=len(effects) - len(changes) - len(conflicts) - len(skipped),
            )
        )

    async def _effects(self, span: range) -> dict[str, _Effect]:
        indexes = [span.start]
        if span.stop > span.start + 1:
            since = max(0, span.start - 1)
            log = await read_log(self._requester, self._prefix, since, float("inf"), span.stop)
            if log.is_filtered:
                self._gaps[self._prefix] = HIDDEN
            if not log.is_complete:
                return await self._effects_between(since, min(span.stop - 1, log.index))
            indexes = [write.index for write in reversed(log.writes)]
        effects: dict[str, _Effect] = {}
        for index in indexes:
            async for effect in self._effects_of(index):
                first = effects.get(effect.key, effect)
                effects[effect.key] = effect._replace(before=first.before)
        return effects

    async def _effects_of(self, index: int) -> AsyncIterator[_Effect]:
        after = None
        while True:
            query = make_query(write=index, limit=_PAGE, after=after)
            reply = await self._requester.request(
                "GET", kv_path(self._prefix, "/log/"), query, safe=True
            )
            with expecting("a list of changes", reply.body, is_shown=False):
                page = json.loads(reply.body)
                effects = [_effect(item) for item in page["Changes"]]
                if page["IsFiltered"]:
                    self._gaps[self._prefix] = HIDDEN
            for effect in effects:
                yield effect
            if (after := next_after(reply)) is None:
                return

    async def _effects_between(self, first: int, last: int) -> dict[str, _Effect]:
        """Compare two past states, because a list of the retained writes would pass for all writes."""
        before, after = [await read_past(self._requester, self._prefix, at) for at in (first, last)]
        present, found = await read_present(self._requester, self._prefix), compare(before, after)
        self._gaps |= found.gaps
        effects, unknown = {}, [(key, why, why) for key, why in found.skipped.items()]
        for key, old, new in (*found.changes, *unknown):
            current = present.pairs.get(key[len(self._prefix) :])
            effects[key] = _Effect(key, old, new, current, not _is_same_revision(new, current))
        return effects


def _effect(item: dict[str, Any]) -> _Effect:
    before, after = parse_state(item["Old"]), parse_state(item["New"])
    if "\ufffd" in item["Key"]:
        before = RENAMED
    if "Current" not in item:
        return _Effect(
            item["Key"], before, after, after if isinstance(after, KVPair) else None, False
        )
    current = item["Current"] and parse_pair(item["Current"])
    # Renewing a TTL is not a change.
    is_renewed = current is not None and _is_same_revision(after, current)
    return _Effect(item["Key"], before, after, current, not is_renewed)


def _spans(writes: Iterable[int | range]) -> list[range]:
    """Return sorted ranges that do not overlap."""
    spans: list[range] = []
    given = [each if isinstance(each, range) else range(each, each + 1) for each in writes]
    for span in sorted(given, key=lambda span: span.start):
        if not span or span.step != 1 or span.start < 0:
            raise BadRequest(f"{span} is not a range of consecutive indexes")
        if spans and span.start < spans[-1].stop:
            spans[-1] = range(spans[-1].start, max(spans[-1].stop, span.stop))
        else:
            spans.append(span)
    return spans
