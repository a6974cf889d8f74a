"""Reads the recent writes of a cluster."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final

from kvnode.client.durations import Moment, moment_parameter
from kvnode.client.network.requester import Requester
from kvnode.client.results import expecting, parse_time
from kvnode.client.routes import kv_path, make_query, next_after

_PAGE: Final = 5000


@dataclass(frozen=True, slots=True, kw_only=True)
class Folded:
    """The repetitive writes that one row of a log stands for."""

    writes: int
    index: int
    """The index of the oldest write."""
    time: datetime | None
    """The time of the oldest write."""
    prefix: str
    """The common prefix of their keys."""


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
    folded: Folded | None = None
    """With ``fold``, the repetitive writes of which this is the newest."""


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
    """The time from which on the history has every change under the prefix."""


async def read_log(
    requester: Requester,
    prefix: str,
    since: Moment | None,
    limit: float,
    before: int | None = None,
    *,
    filters: Mapping[str, str | None] | None = None,
    fold: bool = False,
) -> WriteLog:
    """Return up to ``limit`` writes after ``since`` and below the index ``before``.

    ``filters`` are query parameters.
    """
    await requester.require_kvnode("the log of writes")
    writes, is_complete = list[Write](), True
    after, start = (
        None if before is None else str(before),
        None if since is None else moment_parameter(since),
    )
    while True:
        query = make_query(since=start, after=after, limit=int(min(_PAGE, limit - len(writes))))
        query += make_query(fold=fold, **(filters or {}))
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
        folded=_folded(item["Folded"]) if item.get("Folded") else None,
    )


def _folded(item: dict[str, Any]) -> Folded:
    return Folded(
        writes=item["Writes"], index=item["Index"], time=parse_time(item), prefix=item["Prefix"]
    )
