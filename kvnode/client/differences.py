"""Compares two sets of keys, and decides which differences may be applied. This module does no I/O."""

import os
import shlex
from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Final, Literal, NamedTuple

from kvnode.client.exclusions import Exclusions, is_within
from kvnode.client.results import LOCK_FLAGS, SEMAPHORE_FLAGS, KVPair
from kvnode.client.routes import raw_value
from kvnode.client.run_markers import is_run_marker
from kvnode.common.sensitive import EVERYTHING, NO_MARKS, Marks
from kvnode.errors import BadRequest, Conflict, DoubtfulChange

OnConflict = Literal["fail", "skip", "overwrite"]
CHANGED_AGAIN: Final = "it was changed again"
EXPIRED: Final = "its TTL expired"
ERASED: Final = "its value was purged or has expired"
TRIMMED: Final = "the history lacks its value"
TRIMMED_KEYS: Final = "the history may lack deleted keys"


@dataclass(frozen=True, slots=True, kw_only=True)
class Source:
    """The keys under a prefix, with what is unknown about them. All names are relative to ``prefix``."""

    prefix: str
    pairs: Mapping[str, KVPair]
    missing: Mapping[str, str] = field(default_factory=dict)
    """The keys whose state is unknown, each with the reason."""
    gaps: Mapping[str, str] = field(default_factory=dict)
    """The prefixes under which further keys may exist, each with the reason. They prevent deletions."""
    has_ttls: bool = True
    """False for an export that omits TTLs. They are not compared then."""
    unknown_ttls: Set[str] = frozenset()
    """The names whose TTLs are not compared, because they come from such an export among other files."""
    lists: Set[str] | None = None
    """The names of the lists, whose old items must not remain. By default, the keys' names tell them."""
    marks: Marks | None = field(default=NO_MARKS, compare=False, repr=False)
    """Internal: the sensitive marks, or None if they could not be read."""

    @property
    def incomplete_prefixes(self) -> Mapping[str, str]:
        """An alias of ``gaps``: prefixes with keys that ACLs hide or that the history has dropped."""
        return self.gaps

    @classmethod
    def of(
        cls,
        items: Iterable[
            tuple[str, bytes | str]
            | tuple[str, bytes | str, int]
            | tuple[str, bytes | str, int, str]
        ],
    ) -> Source:
        """Return a complete source. Each item is a name, a value, and optionally flags and a TTL."""
        pairs = {
            item[0]: KVPair(
                key=item[0], value=raw_value(item[1]), flags=item[2] if len(item) > 2 else 0,
                create_index=0, modify_index=0, lock_index=0, session=None,
                ttl=item[3] if len(item) > 3 else "",
            )
            for item in items
        }  # fmt: skip
        return cls(prefix="", pairs=pairs, lists=frozenset())

    @classmethod
    def from_files(
        cls,
        *paths: str | os.PathLike[str],
        file_format: str | None = None,
        document: str = "",
        variables: str | None = None,
        ini_dialect: str | None = None,
    ) -> Source:
        """Read files and directories as ``kvnode kv import`` does. Later ones override earlier ones.

        The keyword arguments are the options of that command, and its warnings become Python warnings.

        Raises:
            ValueError: A file is invalid or ambiguous.
            OSError: A file cannot be read.
        """
        from kvnode.client.source_files import read_files

        items, unknown = read_files(paths, file_format, document, variables, ini_dialect)
        has_ttls = not items or any(item.key not in unknown for item in items)
        return replace(cls.of(items), lists=None, has_ttls=has_ttls, unknown_ttls=unknown)

    def without(self, excluded: Exclusions, prefix: str) -> Source:
        """Return the source without some keys and folders, which are named as if it were at ``prefix``."""

        def included[T](items: Mapping[str, T]) -> dict[str, T]:
            return {
                name: item for name, item in items.items() if not excluded.covers(prefix + name)
            }

        return replace(
            self,
            pairs=included(self.pairs),
            missing=included(self.missing),
            gaps=included(self.gaps),
        )

    def unknown_reason(self, name: str) -> str:
        """Return why a key's state is unknown, or an empty string if it is known."""
        if name in self.pairs:
            return ""
        reasons = (
            why for prefix, why in self.incomplete_prefixes.items() if name.startswith(prefix)
        )
        return self.missing.get(name) or next(reasons, "")

    def doubt(self, name: str) -> str:
        """An alias of ``unknown_reason``."""
        return self.unknown_reason(name)


class Difference(NamedTuple):
    """The two states of a key. None means that it does not exist."""

    key: str
    old: KVPair | None
    new: KVPair | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Move:
    """The keys of an atomic move that are within a plan's scope."""

    index: int
    removed: frozenset[str]
    created: frozenset[str]
    overwritten: frozenset[str]

    def is_split(self, written: Set[str], skipped: Set[str]) -> bool:
        """Whether writing some keys and skipping others would revert only one half of the move."""
        if written.isdisjoint(self.removed | self.created | self.overwritten):
            return False
        # Counting suffices, and also works if ACLs hide the other half: a whole move removes a key for
        # each one that it creates, and writes a key for each one that it removes.
        targets = self.created | self.overwritten
        if not max(1, len(self.created)) <= len(self.removed) <= len(targets):
            return True
        # A skipped target leaves two copies, which is harmless. A skipped source would leave none.
        if len(self.removed) < len(targets):
            return not skipped.isdisjoint(self.removed)
        # A move keeps the order of its keys, so each source has its target at the same position.
        pairs = zip(sorted(self.removed), sorted(targets), strict=True)
        return any(source in skipped and target not in skipped for source, target in pairs)


@dataclass(frozen=True, slots=True, kw_only=True)
class Drift:
    """A change outside the last apply, which a plan would revert."""

    key: str
    change: Literal["added", "changed", "deleted"]
    time: datetime | None = None
    """None if the history no longer has the change."""
    author: str = ""
    """See ``Revision``."""
    author_name: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Basis:
    """The scope of an import's plan, and the keys that it found equal. A saved plan depends on both."""

    prefix: str
    prune: bool
    equal: tuple[KVPair, ...]
    exclusions: Exclusions
    is_compared: bool
    """Whether every key of the source was compared, except those of locks."""
    index: int = 0
    """An index from before the target was read, or 0 if it is unknown."""
    is_filtered: bool = False
    """Whether ACLs may have hidden keys of the target."""

    @property
    def is_certain(self) -> bool:
        """Whether the target matches the source if the plan has no changes. An empty source shows nothing."""
        return self.is_compared and bool(self.equal) and not (self.prune and self.is_filtered)


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The differences between two sources, in the order of their keys."""

    changes: tuple[Difference, ...] = ()
    conflicts: tuple[Difference, ...] = ()
    """Changes of an undo that would discard a later write."""
    skipped: Mapping[str, str] = field(default_factory=dict)
    """The keys that may differ but are left alone, each with the reason."""
    gaps: Mapping[str, str] = field(default_factory=dict)
    """The prefixes under which further keys may differ, each with the reason."""
    unchanged: int = 0
    """The number of keys that do not differ."""
    expired: tuple[str, ...] = ()
    """The keys that an undo or a rollback revives although their TTL has expired."""
    neighbors: tuple[str, ...] = ()
    """The keys, such as ``app-prod/db``, that reverting ``app`` changes although ``app/`` exists."""
    moves: tuple[Move, ...] = ()
    """The moves that an undo or a rollback reverts. See ``split_moves``."""
    unmatched: tuple[str, ...] = ()
    """The exclusions that select no key, by their full names."""
    drift: tuple[Drift, ...] = ()
    """The changes outside the last apply that an import would revert."""
    is_drift_known: bool = False
    """Whether the cluster has a record of an apply for all of the changes."""
    hazards: tuple[str, ...] = ()
    """Internal: the ``doubts`` that no other field shows."""
    prefix: str = field(default="", compare=False)
    """The prefix of the keys."""
    marks: Marks = field(default=NO_MARKS, compare=False, repr=False)
    """Internal: the sensitive marks that the target inherits before the first write."""
    basis: Basis | None = field(default=None, compare=False, repr=False)
    """Internal: the data that ``save_plan`` needs."""
    empty_inputs: tuple[str, ...] = ()
    """Internal: the names of the inputs that have no keys."""
    sources: tuple[Source, ...] = field(default=(), compare=False, repr=False)
    """Internal: all keys that were read, under the target's prefix. Displays search them for secrets."""

    @property
    def incomplete_prefixes(self) -> Mapping[str, str]:
        """An alias of ``gaps``: prefixes with keys that ACLs hide or that the history has dropped."""
        return self.gaps

    @property
    def split_moves(self) -> tuple[int, ...]:
        """The indexes of the moves of which the plan reverts only one half, which may leave neither copy."""
        written = {change.key for change in self.changes + self.conflicts}
        return tuple(
            move.index for move in self.moves if move.is_split(written, self.skipped.keys())
        )

    @property
    def discards_values(self) -> bool:
        """Whether the plan replaces or deletes a key."""
        return any(change.old for change in self.changes + self.conflicts)

    @property
    def doubts(self) -> tuple[str, ...]:
        """The reasons why the plan is probably a mistake. With any, it is applied or saved only by force."""
        doubts = list(self.hazards)
        if self.neighbors:
            folder = shlex.quote(self.prefix + "/")
            doubts.append(
                f"the prefix {self.prefix} also selects keys outside {folder}, such as "
                f"{self.neighbors[0]}; write {folder} for only that folder"
            )
        written = {change.key for change in self.changes + self.conflicts}
        doubts += [
            f"write {move.index} is a move, and this reverts only one half of it, which may leave no "
            "copy; undo it with a prefix that covers both halves"
            for move in self.moves
            if move.is_split(written, self.skipped.keys())
            and not written.isdisjoint(move.created | move.overwritten)
        ]
        lost = [
            f"{name or 'the root'}: {why}"
            for name, why in sorted((*self.skipped.items(), *self.gaps.items()))
            if why in (ERASED, TRIMMED, TRIMMED_KEYS)
        ]
        if lost and self.discards_values:
            more = f"; and {len(lost) - 1} more" if len(lost) > 1 else ""
            doubts.append(
                f"this replaces or deletes keys, but can restore only a part of the earlier state "
                f"({lost[0]}{more}); leave those keys out, or import from a backup"
            )
        return tuple(doubts)

    def check(self) -> None:
        """Raise ``DoubtfulChange`` if the plan has ``doubts``."""
        if doubts := self.doubts:
            raise DoubtfulChange(list(doubts))

    def in_write_order(self) -> list[Difference]:
        """Return the changes with the deletions last, so that an interruption loses no value."""
        return sorted(self.changes, key=lambda change: change.new is None)

    def without_expired(self) -> Plan:
        """Return a plan that skips the keys in ``expired``."""
        return _skipping(self, dict.fromkeys(self.expired, EXPIRED))

    def resolved(self, on_conflict: OnConflict) -> Plan:
        """Return the plan without conflicts. With ``fail``, raise ``Conflict`` if it has any."""
        if on_conflict == "overwrite":
            return replace(self, changes=tuple(sorted(self.changes + self.conflicts)), conflicts=())
        if on_conflict not in ("fail", "skip"):
            raise BadRequest(f"on_conflict must be fail, skip or overwrite, not {on_conflict!r}")
        keys = [conflict.key for conflict in self.conflicts]
        if keys and on_conflict == "fail":
            raise Conflict(keys)
        return _skipping(self, dict.fromkeys(keys, CHANGED_AGAIN))


def is_same(old: KVPair | None, new: KVPair | None, *, with_ttl: bool = True) -> bool:
    """Whether two states of a key have the same value, flags and TTL."""
    if old is None or new is None:
        return old is new
    return (old.value, old.flags) == (new.value, new.flags) and (not with_ttl or old.ttl == new.ttl)


def compare(old: Source, new: Source, *, prune: bool = True) -> Plan:
    """Return the differences between two sources. Their keys begin with the prefix of ``old``.

    A key is absent from a source only if that is known. Without ``prune``, keys that are only in ``old`` are
    ignored.
    """
    names = {*new.pairs, *new.missing, *((*old.pairs, *old.missing) if prune else ())}
    changes, skipped, with_ttl = [], {}, old.has_ttls and new.has_ttls
    unknown = old.unknown_ttls | new.unknown_ttls
    for name in sorted(names):
        before, after = old.pairs.get(name), new.pairs.get(name)
        if reason := new.unknown_reason(name) or old.unknown_reason(name):
            skipped[old.prefix + name] = reason
        elif not is_same(before, after, with_ttl=with_ttl and name not in unknown):
            changes.append(Difference(old.prefix + name, before, after))
    incomplete = {**old.incomplete_prefixes, **new.incomplete_prefixes}
    return Plan(
        changes=tuple(changes),
        skipped=skipped,
        gaps={old.prefix + name: reason for name, reason in incomplete.items()},
        unchanged=len(names) - len(changes) - len(skipped),
        prefix=old.prefix,
        sources=(old, replace(new, prefix=old.prefix)),
    )


def lock_reason(change: Difference) -> str:
    """Return why a change could give a lock a second holder or outlive its session, or an empty string."""
    _, old, new = change
    if old is not None and old.session:
        return f"session {old.session} holds it"
    for pair in filter(None, (old, new)):
        # The recipe for semaphores in Consul's documentation sets no flags.
        lists_holders = pair.key.endswith("/.lock") and b'"holders"' in pair.value.lower()
        if lists_holders or is_run_marker(pair) or pair.flags in (LOCK_FLAGS, SEMAPHORE_FLAGS):
            return "it belongs to a lock or semaphore"
    return "a session held it" if new is not None and new.session else ""


def without_locks(plan: Plan) -> Plan:
    """Skip the changes for which ``lock_reason`` gives a reason."""
    locks = {
        each.key: reason for each in plan.changes + plan.conflicts if (reason := lock_reason(each))
    }
    return _skipping(plan, locks)


def plan_changes(present: Source, source: Source, *, prune: bool, exclude: Iterable[str]) -> Plan:
    """Return the changes that give ``present`` the keys of ``source``, except locks and excluded keys."""
    prefix = present.prefix
    names = (*present.pairs, *source.pairs, *source.missing, *filter(None, source.gaps))
    exclusions = Exclusions.of(exclude, prefix, source.prefix, [prefix + name for name in names])
    sources = (present, replace(source, prefix=prefix))
    present, source = present.without(exclusions, prefix), source.without(exclusions, prefix)
    plan = without_locks(compare(present, source, prune=prune))
    skipped = {  # a lock is left alone in any case, so its unknown past is not a doubt
        key: lock_reason(Difference(key, present.pairs.get(key[len(prefix) :]), None)) or why
        for key, why in plan.skipped.items()
    }
    differing = {change.key for change in plan.changes} | skipped.keys()
    equal = tuple(
        pair
        for name, pair in present.pairs.items()
        if name in source.pairs and pair.key not in differing
    )
    is_compared = not (source.missing or source.gaps) and all(
        lock_reason(Difference(pair.key, None, pair))
        for name, pair in source.pairs.items()
        if prefix + name in skipped
    )
    basis = Basis(
        prefix=prefix, prune=prune, equal=equal, exclusions=exclusions, is_compared=is_compared
    )
    hazards = tuple(exclusions.doubts([key for key, _, new in plan.changes if new is None]))
    if source.marks is None:
        hazards += ("the sensitive marks of the source cannot be read, so the copies get none",)
    marks = _inherited_marks(source, prefix, exclusions)
    return replace(
        plan,
        skipped=skipped,
        unmatched=exclusions.unmatched,
        hazards=hazards,
        marks=marks,
        basis=basis,
        sources=sources,
    )


def _inherited_marks(source: Source, prefix: str, exclusions: Exclusions) -> Marks:
    """Return the marks of a source's copies. The empty name masks all of them, but is never stored."""
    if source.marks is None:
        return EVERYTHING
    wanted = source.marks.moved("", prefix).names
    included = Marks(frozenset(name for name in wanted if not exclusions.covers(name)))
    keys = [prefix + name for name in source.pairs if source.marks.covers(name)]
    return Marks(frozenset(NO_MARKS.lacking(included, keys)))


def keys_beside_folder(plan: Plan, prefix: str) -> tuple[str, ...]:
    """Return the keys of a plan that its prefix selects only because it lacks a trailing slash."""
    if prefix[-1:] in ("", "/"):
        return ()
    keys = (change.key for change in plan.changes + plan.conflicts)
    return tuple(key for key in keys if not is_within(key, prefix))


def _skipping(plan: Plan, reasons: Mapping[str, str]) -> Plan:
    return replace(
        plan,
        changes=tuple(each for each in plan.changes if each.key not in reasons),
        conflicts=tuple(each for each in plan.conflicts if each.key not in reasons),
        skipped={**plan.skipped, **reasons},
        expired=tuple(key for key in plan.expired if key not in reasons),
        neighbors=tuple(key for key in plan.neighbors if key not in reasons),
    )
