"""Plans an undo or a rollback, and finds out where it would reach further than the mistake."""

import json
import math
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, NamedTuple

from kvnode.client.differences import (
    Difference,
    Move,
    Plan,
    compare,
    is_same,
    keys_beside_folder,
    lock_reason,
    plan_changes,
    without_locks,
)
from kvnode.client.durations import Moment
from kvnode.client.exclusions import Exclusions
from kvnode.client.network.requester import Requester
from kvnode.client.planning.former_names import restored_marks
from kvnode.client.planning.sources import (
    HIDDEN,
    RENAMED,
    parse_state,
    read_changes,
    read_log_page,
    read_past,
    read_present,
    sees_all,
)
from kvnode.client.results import KVPair, expecting, parse_pair, parse_revisions
from kvnode.client.routes import kv_path, make_query
from kvnode.client.write_log import Write, read_log
from kvnode.errors import BadRequest


class _Effect(NamedTuple):
    """What consecutive writes did to a key. A string is the reason why a state is unknown."""

    key: str
    before: KVPair | str | None
    after: KVPair | str | None
    current: KVPair | None
    is_changed_again: bool
    by: str = ""
    """The operation of the last write, if it is known."""


def _is_intact(written: KVPair | str | None, later: KVPair | str | None) -> bool:
    """Whether a key is as a write left it. Renewing its TTL, or a change that was undone, does not count."""
    if isinstance(written, str) or isinstance(later, str):
        return False
    is_renewed = written and later and written.modify_index == later.modify_index
    return bool(is_renewed) or is_same(written, later)


class RevertPlanner:
    """Plans the reversal of writes under a prefix."""

    def __init__(self, requester: Requester, prefix: str) -> None:
        self._requester = requester
        self._prefix = prefix
        self._incomplete_prefixes: dict[str, str] = {}
        self._excluded = Exclusions(prefix, ())
        self._moves: list[Move] = []

    async def plan_roll_back(self, as_of: Moment, exclude: Iterable[str]) -> Plan:
        """Return the changes that give each key its state at an index or a time."""
        # In this order, a key that is hidden in the past is also hidden now, or cannot be deleted anymore.
        present = await read_present(self._requester, self._prefix)
        past = await read_past(self._requester, self._prefix, as_of)
        plan = plan_changes(present, past, prune=True, exclude=exclude)
        assert plan.basis is not None, "plan_changes sets it"
        self._excluded = plan.basis.exclusions
        plan = replace(plan, basis=None)  # a rollback is neither saved nor recorded as an apply
        if not await sees_all(self._requester, self._prefix):
            plan = replace(plan, gaps={**plan.incomplete_prefixes, self._prefix: HIDDEN})
        if plan.changes:
            await self._read_moves(await self._moves_since(as_of), plan)
        return await self._with_hazards(plan, {})

    async def _moves_since(self, since: Moment) -> Sequence[Write]:
        """Return writes that include the later moves, as far as the log has them."""
        if not await read_log_page(self._requester, self._prefix, limit=0):
            return ()  # a rollback also works through a proxy that passes only /v1/
        moves = {"kind": "move"}
        return (
            await read_log(self._requester, self._prefix, since, math.inf, filters=moves)
        ).writes

    async def _read_moves(self, writes: Iterable[Write], plan: Plan) -> None:
        """Record the moves among some writes that may concern a plan."""
        keys = {change.key for change in plan.changes}
        for write in writes:
            names_all = len(write.names) == write.created + write.changed + write.deleted
            if "move" in write.by and not (names_all and keys.isdisjoint(write.names)):
                self._record_move(
                    write.index, [each async for each in self._effects_of(write.index)]
                )

    def _record_move(self, index: int, effects: Iterable[_Effect]) -> None:
        moved = [
            each for each in effects if each.by == "move" and not self._excluded.covers(each.key)
        ]
        if moved:
            removed = frozenset(each.key for each in moved if each.after is None)
            created = frozenset(each.key for each in moved if each.before is None)
            overwritten = frozenset(each.key for each in moved) - removed - created
            self._moves.append(
                Move(index=index, removed=removed, created=created, overwritten=overwritten)
            )

    async def _with_hazards(self, plan: Plan, operations: Mapping[str, str]) -> Plan:
        """Fill in ``expired``, ``neighbors``, ``moves`` and ``marks``. ``operations`` last changed keys."""
        # If the earlier state has no TTL, then giving the key one was part of the mistake.
        revived = [
            key for key, old, new in plan.changes + plan.conflicts if new and new.ttl and not old
        ]
        expired = [
            key
            for key in revived
            if (operations.get(key) or await self._last_operation(key)) == "expire"
        ]
        neighbors = keys_beside_folder(plan, self._prefix)
        if neighbors and not await self._has_folder(plan):
            neighbors = ()  # a partial name, such as web for web1/ and web2/
        keys = [change.key for change in plan.changes + plan.conflicts]
        if marks := await restored_marks(self._requester, keys, self._prefix):
            plan = replace(plan, marks=marks)
        elif self._moves:
            doubt = "the sensitive marks cannot be read, so keys that are moved back get none"
            plan = replace(plan, hazards=(*plan.hazards, doubt))
        return replace(plan, expired=tuple(expired), neighbors=neighbors, moves=tuple(self._moves))

    async def _last_operation(self, key: str) -> str | None:
        query = make_query(history=True, limit=1)
        with suppress(BadRequest):  # a URL cannot address every key
            reply = await self._requester.read_from_kvnode("key history", kv_path(key), query)
            return next((revision.by for revision in parse_revisions(reply.items)), None)
        return None

    async def _has_folder(self, plan: Plan) -> bool:
        """Whether the prefix is the name of a folder that exists now, or that the plan restores."""
        folder = self._prefix + "/"
        keys = (*plan.skipped, *(change.key for change in plan.changes + plan.conflicts))
        if any(key.startswith(folder) for key in keys):
            return True
        query = make_query(keys=True, start=folder, limit=1)
        reply = await self._requester.request(
            "GET", kv_path(self._prefix), query, safe=True, allow_missing=True
        )
        with expecting("a list of keys", reply.body):
            return any(key.startswith(folder) for key in json.loads(reply.items))

    async def plan_undo(self, writes: Iterable[int | range]) -> Plan:
        """Return the changes that give each key its state before the first of the writes."""
        await self._requester.require_kvnode("undo")
        effects: dict[str, _Effect] = {}
        for span in _spans(writes):
            for key, effect in (await self._effects(span)).items():
                if (earlier := effects.get(key)) is not None:
                    is_interleaved = not _is_intact(earlier.after, effect.before)
                    is_again = effect.is_changed_again or is_interleaved
                    # An interleaved write is remembered as an unknown state, which matches no later one.
                    after = "interleaved" if is_interleaved else effect.after
                    effects[key] = _Effect(
                        key, earlier.before, after, effect.current, is_again, effect.by
                    )
                else:
                    effects[key] = effect
        changes, conflicts, skipped = list[Difference](), list[Difference](), {}
        for key, before, _, current, is_changed_again, _ in sorted(effects.values()):
            if isinstance(before, str):
                skipped[key] = lock_reason(Difference(key, current, None)) or before
            elif not is_same(current, before):
                (conflicts if is_changed_again else changes).append(
                    Difference(key, current, before)
                )
        plan = without_locks(
            Plan(
                changes=tuple(changes),
                conflicts=tuple(conflicts),
                skipped=skipped,
                gaps=self._incomplete_prefixes,
                unchanged=len(effects) - len(changes) - len(conflicts) - len(skipped),
                prefix=self._prefix,
            )
        )
        operations = {key: each.by for key, each in effects.items() if not each.is_changed_again}
        return await self._with_hazards(plan, operations)

    async def _effects(self, span: range) -> dict[str, _Effect]:
        indexes = [span.start]
        if span.stop > span.start + 1:
            since = max(0, span.start - 1)
            log = await read_log(self._requester, self._prefix, since, math.inf, span.stop)
            lists_all = len(log.writes) == span.stop - span.start
            if log.is_filtered and not lists_all:
                self._incomplete_prefixes[self._prefix] = HIDDEN
            if not (log.is_complete or lists_all):
                return await self._effects_between(since, min(span.stop - 1, log.index), log.writes)
            indexes = [write.index for write in reversed(log.writes)]
        effects: dict[str, _Effect] = {}
        for index in indexes:
            written = [effect async for effect in self._effects_of(index)]
            self._record_move(index, written)
            for effect in written:
                first = effects.get(effect.key, effect)
                effects[effect.key] = effect._replace(before=first.before)
        return effects

    async def _effects_of(self, index: int) -> AsyncIterator[_Effect]:
        async for page in read_changes(self._requester, self._prefix, index):
            with expecting("a list of changes", b"", is_shown=False):
                effects = [_effect(item) for item in page["Changes"]]
                if page["IsFiltered"] and not page.get("IsWhole"):
                    self._incomplete_prefixes[self._prefix] = HIDDEN
            for effect in effects:
                yield effect

    async def _effects_between(
        self, first: int, last: int, retained: Iterable[Write]
    ) -> dict[str, _Effect]:
        """Compare two past states, because a list of the retained writes would pass for all writes."""
        before, after = [await read_past(self._requester, self._prefix, at) for at in (first, last)]
        present, found = await read_present(self._requester, self._prefix), compare(before, after)
        self._incomplete_prefixes |= found.incomplete_prefixes
        await self._read_moves(retained, found)
        effects, unknown = {}, [(key, why, why) for key, why in found.skipped.items()]
        for key, old, new in (*found.changes, *unknown):
            current = present.pairs.get(key[len(self._prefix) :])
            effects[key] = _Effect(key, old, new, current, not _is_intact(new, current))
        return effects


def _effect(item: dict[str, Any]) -> _Effect:
    before, after = parse_state(item["Old"]), parse_state(item["New"])
    if "\ufffd" in item["Key"]:
        before = RENAMED
    if "Current" not in item:
        return _Effect(
            item["Key"],
            before,
            after,
            after if isinstance(after, KVPair) else None,
            False,
            item["By"] or "",
        )
    current = item["Current"] and parse_pair(item["Current"])
    is_changed_again = not _is_intact(after, current)
    return _Effect(item["Key"], before, after, current, is_changed_again, item["By"] or "")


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
