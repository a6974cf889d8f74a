"""Keeps sensitive values out of what commands display. Commands that deliver values do not use it."""

from dataclasses import dataclass
from itertools import chain
from typing import Annotated, Any, Final

import typer

from kvnode.cli.formatting import document
from kvnode.cli.hints import warn
from kvnode.client import KvnodeClient, KVPair, Plan
from kvnode.client.routes import Consistency
from kvnode.client.sensitive import read_marks
from kvnode.common.contained_values import ContainedValues
from kvnode.common.sensitive import EVERYTHING, NO_MARKS, Marks
from kvnode.errors import KvnodeError

MASK: Final = "(sensitive)"
CONTAINS_SECRET: Final = "masked because it contains the value of a sensitive key"
ShowSensitive = Annotated[
    bool, typer.Option("--show-sensitive", help="Also print the values of sensitive keys.")
]


class Masking:
    """Determines the keys whose values one command must not display."""

    def __init__(self, *, show_sensitive: bool, consistency: Consistency = "default") -> None:
        self._show_sensitive = show_sensitive
        self._consistency = consistency
        self._marks = NO_MARKS
        self._index = 0

    async def read(self, kv: KvnodeClient, *, written_at: int = 0) -> Marks:
        """Return the marks for values that were read before this call. If that fails, they cover all keys.

        Marks that are known to be as new as the index ``written_at`` are not read again.
        """
        try:
            return await self.require(kv, written_at=written_at)
        except KvnodeError as error:
            if self._marks is not EVERYTHING:
                warn(f"all values are masked, because the sensitive marks cannot be read: {error}")
            self._marks, self._index = EVERYTHING, 0
        return self._marks

    async def require(self, kv: KvnodeClient, *, written_at: int = 0) -> Marks:
        """Like ``read``, but raise ``KvnodeError`` if the marks cannot be read."""
        if not (self._show_sensitive or 0 < written_at <= self._index):
            answer = await read_marks(kv.requester, self._consistency)
            self._marks, self._index = answer.value, answer.index
        return self._marks


@dataclass(frozen=True, slots=True)
class ShowValues:
    """The options that add values to the display of a plan. It is true if one of them is given."""

    plain: Annotated[
        bool, typer.Option("--show-values", help="With --dry-run, also print the values.")
    ] = False
    sensitive: ShowSensitive = False

    def __bool__(self) -> bool:
        return self.plain or self.sensitive

    async def marks(self, kv: KvnodeClient, plan: Plan) -> Marks | None:
        """Return the marks that mask a plan's values, or None if it is shown without any."""
        if self.sensitive:
            return NO_MARKS
        if not self.plain:
            return None
        marks = await Masking(show_sensitive=False).read(kv) | plan.marks
        for source in plan.sources:  # an excluded key passes on no mark, but is still a secret
            marks |= (source.marks or NO_MARKS).moved("", source.prefix)
        return marks


NO_VALUES: Final = ShowValues()


def keys_with_secrets(plan: Plan, marks: Marks) -> set[str]:
    """Return the unmarked keys of a plan whose old or new value contains a sensitive one that it knows."""
    changed = [
        (key, pair) for key, *sides in plan.changes + plan.conflicts for pair in sides if pair
    ]
    read = (
        (each.prefix + name, pair) for each in plan.sources for name, pair in each.pairs.items()
    )
    secrets = ContainedValues()
    for key, pair in chain(changed, read) if marks.names else ():
        if marks.covers(key):
            secrets.add(pair.value)
    return {key for key, pair in changed if not marks.covers(key) and secrets.occur_in(pair.value)}


def shown_document(pair: KVPair | None, *, is_masked: bool) -> Any:
    """Return the JSON form of a pair. A masked one has no value fields, so none can be written back."""
    fields = document(pair)
    if fields and is_masked:
        del fields["value"], fields["value_base64"]
        fields["sensitive"] = True
    return fields
