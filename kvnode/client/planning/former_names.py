"""Follows moves back from sensitive keys, because the history keeps their values under the former names."""

import math
from collections.abc import Iterable
from os.path import commonprefix
from typing import Any, Final

from kvnode.client.network.requester import Requester
from kvnode.client.planning.sources import read_changes, read_log_page
from kvnode.client.sensitive import read_marks, write_mark
from kvnode.client.write_log import Write, read_log
from kvnode.common.sensitive import NO_MARKS, Marks
from kvnode.errors import BadRequest, PermissionDenied

_SINGLE_MARKS_MAX: Final = 32
"""If a move took more keys into a marked folder, their former folder gets one mark instead."""


async def mark_former_names(requester: Requester, name: str) -> list[str]:
    """Mark the names from which keys were moved to a marked name, and return the new marks.

    Raises:
        PermissionDenied: The token may not write one of them. The others are marked.
    """
    former = await _former_names(requester, Marks(frozenset({name})), name)
    added = (await read_marks(requester)).value.lacking(former) if former.names else []
    denied = []
    for each in added:
        try:
            await write_mark(requester, "PUT", each)
        except PermissionDenied:
            denied.append(each)
    if denied:
        raise PermissionDenied(
            f"{name} is marked, but the history shows its values under the former name {denied[0]}, "
            "which this token may not write; mark it again with a token that may"
        )
    return added


async def restored_marks(requester: Requester, keys: Iterable[str], prefix: str) -> Marks | None:
    """Return the marks that restored keys inherit from their later names, or None if marks are blocked."""
    try:
        marks = (await read_marks(requester)).value
    except BadRequest:
        return None
    unmarked = [key for key in keys if not marks.covers(key)]
    if not (marks.names and unmarked):
        return NO_MARKS
    return (await _former_names(requester, marks, prefix)).over(unmarked)


async def _former_names(requester: Requester, marks: Marks, prefix: str) -> Marks:
    """Return marks for the former names, as far as the history shows them. ``prefix`` is the fallback."""
    for scope in dict.fromkeys(("", prefix.partition("/")[0] + "/", prefix)):
        if await read_log_page(requester, scope, limit=0):  # the token may not list every scope
            break
    else:
        return NO_MARKS
    known = marks
    log = await read_log(requester, scope, None, math.inf, filters={"kind": "move"})
    for write in log.writes:  # newest first, so that a chain of moves is followed
        if _may_concern(write, known):
            pages = read_changes(requester, scope, write.index)
            changes = [item async for page in pages for item in page["Changes"]]
            known |= Marks(frozenset(known.lacking(_sources(changes, known))))
    return Marks(known.names - marks.names)


def _may_concern(write: Write, marks: Marks) -> bool:
    if len(write.names) == write.created + write.changed + write.deleted:
        return any(map(marks.covers, write.names))
    return marks.covers(write.prefix) or any(name.startswith(write.prefix) for name in marks.names)


def _sources(changes: list[dict[str, Any]], marks: Marks) -> Marks:
    """Return marks for the sources of a move's marked targets. ``changes`` are in the order of their keys."""
    removed = [item["Key"] for item in changes if item["New"] is None]
    targets = [item["Key"] for item in changes if item["New"] is not None]
    if len(removed) != len(
        targets
    ):  # the halves overlap, or ACLs hide a part, so the values must tell
        moved = {_value(item["New"]) for item in changes if marks.covers(item["Key"])} - {None}
        return Marks(frozenset(item["Key"] for item in changes if _value(item["Old"]) in moved))
    folder = commonprefix(removed).rpartition("/")[0]  # noqa: RUF071  # keys are not paths
    if folder and len(targets) > _SINGLE_MARKS_MAX and all(map(marks.covers, targets)):
        return Marks(frozenset({folder + "/"}))
    pairs = zip(removed, targets, strict=True)  # a move keeps the order of its keys
    return Marks(frozenset(source for source, target in pairs if marks.covers(target)))


def _value(state: dict[str, Any] | None) -> str | None:
    return state.get("Value") if state else None
