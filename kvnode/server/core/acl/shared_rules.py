"""Merges each set of rules once for all cached tokens that have it, and counts the rules in memory.

This module stays interpreted, because compiled classes do not support weak references.
"""

from typing import Final
from weakref import WeakValueDictionary, finalize

from kvnode.server.core.acl.authorizer import MergedRules
from kvnode.server.core.acl.rules import Rule

RULES_MAX: Final = 1_000_000
"""Limits the product of the cached tokens and their rules. A merged rule takes about 100 bytes."""
_SETS_MIN: Final = 8
"""This many sets are kept whatever their size, because a huge one is slow to merge again."""


class RuleSet:
    """Merged rules, which are shared and counted as long as this object exists."""

    def __init__(self, rules: tuple[Rule, ...]) -> None:
        self.merged = MergedRules(rules)


class SharedRules:
    """The sets of rules of one token cache."""

    def __init__(self) -> None:
        self._sets = WeakValueDictionary[tuple[Rule, ...], RuleSet]()
        self._count = 0

    @property
    def is_full(self) -> bool:
        """Whether the cache must drop tokens."""
        return self._count > RULES_MAX and len(self._sets) > _SETS_MIN

    def merge(self, rules: tuple[Rule, ...]) -> RuleSet:
        """Return the existing set with these rules, or a new one."""
        found = self._sets.get(rules)
        if found is None:
            found = self._sets[rules] = RuleSet(rules)
            self._add(len(rules))
            finalize(found, self._add, -len(rules))
        return found

    def _add(self, rules: int) -> None:
        self._count += rules
