"""Compares two sets of keys, and decides which differences may be applied. This module does no I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final, Literal, NamedTuple

from kvnode.client.results import KVPair
from kvnode.client.routes import raw_value
from kvnode.errors import BadRequest, Conflict

LOCK_FLAGS: Final = 3304740253564472344
SEMAPHORE_FLAGS: Final = 16210313421097356768
"""The flags with which Consul's clients mark the keys of locks and semaphores."""

OnConflict = Literal["fail", "skip", "overwrite"]
CHANGED_AGAIN: Final = "it was changed again"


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
    """False for a file, which cannot express TTLs. They are not compared then."""

    @classmethod
    def of(cls, items: Iterable[tuple[str, bytes | str] | tuple[str, bytes | str, int]]) -> Source:
        """Return a complete source without TTLs. Each item is a name, a value and optionally flags."""
        pairs = {
            item[0]: KVPair(
                key=item[0], value=raw_value(item[1]), flags=item[2] if len(item) == 3 else 0,
                create_index=0, modify_index=0, lock_index=0, session=None,
            )
            for item in items
        }  # fmt: skip
        return cls(prefix="", pairs=pairs, has_ttls=False)

    def doubt(self, name: str) -> str:
        """Return why a key's state is unknown, or an empty string if it is known."""
        if name in self.pairs:
            return ""
        gaps = (reason for gap, reason in self.gaps.items() if name.startswith(gap))
        return self.missing.get(name) or next(gaps, "")


class Difference(NamedTuple):
    """The two states of a key. None means that it does not exist."""

    key: str
    old: KVPair | None
    new: KVPair | None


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

    def resolved(self, on_conflict: OnConflict) -> Plan:
        """Return the plan without conflicts. With ``fail``, raise ``Conflict`` if it has any."""
        if on_conflict == "overwrite":
            return replace(self, changes=tuple(sorted(self.changes + self.conflicts)), conflicts=())
        if on_conflict not in ("fail", "skip"):
            raise BadRequest(f"on_conflict must be fail, skip or overwrite, not {on_conflict!r}")
        keys = [conflict.key for conflict in self.conflicts]
        if keys and on_conflict == "fail":
            raise Conflict(keys)
        skipped = {**self.skipped, **dict.fromkeys(keys, CHANGED_AGAIN)}
        return replace(self, skipped=skipped, conflicts=())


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
    for name in sorted(names):
        before, after = old.pairs.get(name), new.pairs.get(name)
        if reason := new.doubt(name) or old.doubt(name):
            skipped[old.prefix + name] = reason
        elif not is_same(before, after, with_ttl=with_ttl):
            changes.append(Difference(old.prefix + name, before, after))
    return Plan(
        changes=tuple(changes),
        skipped=skipped,
        gaps={old.prefix + gap: reason for gap, reason in {**old.gaps, **new.gaps}.items()},
        unchanged=len(names) - len(changes) - len(skipped),
    )


def lock_reason(change: Difference) -> str:
    """Return why a change could give a lock a second holder or outlive its session, or an empty string."""
    _, old, new = change
    if old is not None and old.session:
        return f"session {old.session} holds it"
    for pair in filter(None, (old, new)):
        # The recipe for semaphores in Consul's documentation sets no flags.
        lists_holders = pair.key.endswith("/.lock") and b'"holders"' in pair.value.lower()
        if lists_holders or pair.flags in (LOCK_FLAGS, SEMAPHORE_FLAGS):
            return "it belongs to a lock or semaphore"
    return "a session held it" if new is not None and new.session else ""


def without_locks(plan: Plan) -> Plan:
    """Skip the changes for which ``lock_reason`` gives a reason."""
    locks = {
        each.key: reason for each in plan.changes + plan.conflicts if (reason := lock_reason(each))
    }
    return replace(
        plan,
        changes=tuple(each for each in plan.changes if each.key not in locks),
        conflicts=tuple(each for each in plan.conflicts if each.key not in locks),
        skipped={**plan.skipped, **locks},
    )
