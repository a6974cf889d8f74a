"""A list query for the keys whose names or values match a regular expression.

Costs are in the unit of ``limits.MATCH_COST``, and assume RE2's worst case. One step, one key and one page
each have a limit, so a page can end before it has a match.
"""

import re
from collections.abc import Generator
from contextlib import closing
from typing import Any, Final, NamedTuple

from kvnode.common.gocompat.regexp import LinePattern
from kvnode.common.scheduling.steps import Steps
from kvnode.server.api.http.listing.json_stream import ARRAY, Body
from kvnode.server.api.http.messages import dump_json
from kvnode.server.core.acl.filtered_store import unaudited_authorizer, unfiltered
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.store.cache.read_cache import DataVersion
from kvnode.server.core.store.encoding.records import KV, KVPair, decode_key, key_range
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.stored_changes import stored_changes
from kvnode.server.core.store.view import View

STEP_COST: Final = 1_000_000
KEY_COST: Final = 100_000_000
PAGE_COST: Final = 50_000_000
"""A page ends after the key with which it reaches this cost."""
LINES_MAX: Final = 100
"""Matching lines per key."""
_ROW_COST: Final = 5000
"""The cost of reading a key, which limits a page to 10,000 of them."""
_WINDOW_BYTES_MIN: Final = 1024
"""With the largest pattern, a step over this many bytes costs about ``limits.MATCH_COST``."""
_EXCERPT_BYTES: Final = 120
"""The length at which a match, and the text on each side of it, is truncated."""
HISTORY_CURSOR: Final = re.compile(rb"([0-9]{1,19})-(.*)", re.DOTALL)
"""The index and the key of the last change of a page."""

_Candidates = Generator[tuple[bytes, KVPair] | None]
"""Each pair to search with its cursor, or None for a row that is skipped."""


class SearchQuery(NamedTuple):
    """A query for one page of matches, in the order of their keys, or of their changes in the history."""

    prefix: bytes
    pattern: LinePattern
    in_names: bool
    in_values: bool
    after: bytes | None
    limit: int
    in_history: bool = False

    def data_version(self, store: ReadableStore) -> DataVersion:
        """Return the version of the whole store."""
        return store.data_version

    def begin(self, view: View, bytes_max: int) -> tuple[Body, Steps[int]]:
        """Return an empty body and the steps that fill it."""
        body = Body(bytes_max, ARRAY, "search only the names")
        body.stride = 1
        return body, self._steps(view, body)

    def _current(self, view: View) -> _Candidates:
        start, stop = key_range(KV, self.prefix)
        if self.after is not None:
            start = max(start, KV + self.after + b"\0")
        if start < stop:
            with closing(view.scan(start, stop)) as rows:
                yield from ((raw[1:], decode_key(raw, record)) for raw, record in rows)

    def _earlier(self, view: View) -> _Candidates:
        """Hidden changes never end a page, because the cursor would reveal their keys."""
        after, rules = HISTORY_CURSOR.match(self.after or b""), unaudited_authorizer(view)
        start = (int(after[1]), after[2] + b"\0") if after else (0, b"")
        for index, key, revision in stored_changes(unfiltered(view).past(), start):
            is_wanted = revision.record and not revision.is_purged and key.startswith(self.prefix)
            if is_wanted and (rules is None or rules.allows("key", Access.READ, key)):
                yield b"%d-%b" % (index, key), decode_key(KV + key, revision.record)
            else:
                yield None

    def _steps(self, view: View, body: Body) -> Steps[int]:
        last, left, cost = None, self.limit, 0
        with closing(self._earlier(view) if self.in_history else self._current(view)) as candidates:
            for candidate in candidates:
                if candidate is None:
                    yield
                    continue
                if not left or cost >= PAGE_COST:
                    body.next_after = last
                    break
                (cursor, pair), search = candidate, _KeySearch(self.pattern)
                if item := (yield from self._item(pair, search)):
                    if not body.fits(item):
                        body.next_after = last
                        break
                    body.add(item)
                    left -= 1
                last, cost = cursor, cost + search.cost + _ROW_COST + len(pair.value)
                yield
        return view.meta.kv_index

    def _item(self, pair: KVPair, search: _KeySearch) -> Steps[bytes]:
        """Encode the matches in one key, or return nothing if it certainly has none."""
        in_name = (yield from search.spans(pair.key, 1)) if self.in_names else []
        spans = (yield from search.spans(pair.value, LINES_MAX + 1)) if self.in_values else []
        if not in_name and not spans and search.is_complete:
            return b""
        lines, number, counted = [], 1, 0
        for start, end in spans[:LINES_MAX]:
            number, counted = number + pair.value.count(b"\n", counted, start), start
            lines.append({"Number": number, **_excerpt(pair.value, start, end)})
        item: dict[str, Any] = {
            "Key": pair.key.decode(errors="replace"),
            "ModifyIndex": pair.modify_index,
            "NameMatches": bool(in_name),
            "Lines": lines,
            "IsComplete": search.is_complete and len(spans) <= LINES_MAX,
        }
        return dump_json(item)


class _KeySearch:
    """Searches the name and the value of one key within ``KEY_COST``."""

    def __init__(self, pattern: LinePattern) -> None:
        self._pattern = pattern
        self.cost = 0
        self.is_complete = True
        """False if a matching line may have been missed."""

    def spans(self, text: bytes, count: int) -> Steps[list[tuple[int, int]]]:
        """Return the first match in each of up to ``count`` lines.

        A step searches a window of whole lines. A longer line is searched in windows that overlap by half.
        """
        pattern = self._pattern
        window = max(_WINDOW_BYTES_MIN, STEP_COST // pattern.size)
        stop = len(text) - text.endswith(b"\n")  # a final line break starts no line
        found: list[tuple[int, int]] = []
        start, is_in_doubt = 0, False
        while start <= stop and len(found) < count:
            if self.cost >= KEY_COST:
                self.is_complete = False
                break
            end = stop if stop - start <= window else text.rfind(b"\n", start, start + window)
            is_split = end < 0
            end = start + window if is_split else end
            span = pattern.find(text, start, end)
            self.cost += pattern.size * (end - start)
            if is_in_doubt and not is_split:  # the long line ends in this window
                self.is_complete &= span is not None and text.find(b"\n", start, span[0]) < 0
            is_in_doubt = span is None and is_split and pattern.length_max > window // 2
            if span is not None:
                found.append(span)
                start = text.find(b"\n", span[1]) + 1 or stop + 1
            else:
                start = start + window // 2 if is_split else end + 1
            yield
        return found


def _excerpt(value: bytes, start: int, end: int) -> dict[str, str]:
    """Return a match and the rest of its line, with an ellipsis in place of whatever is too long."""
    before = value[max(0, start - _EXCERPT_BYTES - 1) : start].rpartition(b"\n")[2]
    after = value[end : end + _EXCERPT_BYTES + 1].partition(b"\n")[0].removesuffix(b"\r")
    is_cut = len(before) > _EXCERPT_BYTES
    head = before.decode(errors="replace")
    return {
        "Before": "…" + head[1:].lstrip("\ufffd") if is_cut else head,
        "Match": _truncated(value[start:end]),
        "After": _truncated(after),
    }


def _truncated(part: bytes) -> str:
    text = part[:_EXCERPT_BYTES].decode(errors="replace")
    return text.removesuffix("\ufffd") + "…" if len(part) > _EXCERPT_BYTES else text
