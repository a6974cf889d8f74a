"""The results of a search in the names and values of keys."""

import json
from dataclasses import dataclass

from kvnode.client.results import expecting


@dataclass(frozen=True, slots=True, kw_only=True)
class LineMatch:
    """The first match in one line of a value. A long part is truncated, and marked with an ellipsis."""

    number: int
    """The line number, from 1."""
    before: str
    match: str
    after: str

    @property
    def text(self) -> str:
        """The line, or the part of it around the match."""
        return self.before + self.match + self.after


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyMatch:
    """A key that a search found, or that it could not search completely."""

    key: str
    modify_index: int
    name_matches: bool
    lines: tuple[LineMatch, ...]
    complete: bool
    """False if further lines may match: over 100 do, or the value is too large for the pattern."""


def parse_matches(body: bytes) -> tuple[KeyMatch, ...]:
    """Parse the response of ``/search/``."""
    with expecting("search results", body, is_shown=False):
        return tuple(
            KeyMatch(
                key=item["Key"],
                modify_index=int(item["ModifyIndex"]),
                name_matches=bool(item["NameMatches"]),
                lines=tuple(
                    LineMatch(
                        number=int(line["Number"]),
                        before=line["Before"],
                        match=line["Match"],
                        after=line["After"],
                    )
                    for line in item["Lines"]
                ),
                complete=bool(item["IsComplete"]),
            )
            for item in json.loads(body)
        )
