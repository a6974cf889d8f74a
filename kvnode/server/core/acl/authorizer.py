"""Decides whether the rules of a token allow an access."""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from hashlib import blake2b
from operator import itemgetter
from typing import Final

from kvnode.server.core.acl.errors import denial_of
from kvnode.server.core.acl.rules import Access, Rule
from kvnode.server.core.store.commands.permissions import Permission
from kvnode.server.core.store.encoding.catalog import CLUSTER_NODE
from kvnode.server.core.store.encoding.records import successor

_NEVER_BY_DEFAULT: Final = frozenset({"acl"})
"""Resources that ``default_policy = "allow"`` excludes. Otherwise any client could manage tokens."""
_FEW_KEYS: Final = 1000
"""Up to this many keys, checking each one is cheaper than computing the readable ranges of a large
policy.
"""
_SEARCHED_RULES_MAX: Final = 64
_START: Final = itemgetter(0)


class _ResourceRules:
    """The rules for one resource. An exact match takes precedence, and then the longest prefix."""

    __slots__ = ("exact", "lengths", "prefixes")

    def __init__(self) -> None:
        self.exact: dict[bytes, Access] = {}
        self.prefixes: dict[bytes, Access] = {}
        self.lengths: tuple[int, ...] = ()

    def add(self, name: bytes, access: Access, *, is_prefix: bool) -> None:
        rules = self.prefixes if is_prefix else self.exact
        rules[name] = _stronger(access, rules.get(name))
        if is_prefix and len(name) not in self.lengths:
            self.lengths = tuple(sorted((*self.lengths, len(name)), reverse=True))

    def find(self, name: bytes) -> Access | None:
        found = self.exact.get(name)
        return found if found is not None else self.find_prefix(name)

    def find_prefix(self, name: bytes) -> Access | None:
        for length in self.lengths:
            if length <= len(name):
                found = self.prefixes.get(name[:length])
                if found is not None:
                    return found
        return None


DefaultAccessCallback = Callable[[Permission], None]
"""Called with each access that only the default policy allows."""


Range = tuple[bytes, bytes | None]
"""The inclusive start and exclusive end of a range of names. The end is None if it is unbounded."""


class MergedRules:
    """Rules grouped by resource. Tokens with the same rules can share an instance."""

    __slots__ = ("digest", "names", "readable", "reads_all", "write_bounds")

    def __init__(self, rules: Iterable[Rule]) -> None:
        self.names: dict[str, _ResourceRules] = {}
        self.readable: dict[bool, tuple[Range, ...]] = {}
        """Caches ``Authorizer.readable_keys`` for each value of ``default_allow``."""
        self.reads_all: dict[tuple[str, bool], bool] = {}
        """Caches ``Authorizer.reads_all`` for each resource and value of ``default_allow``."""
        self.write_bounds: dict[bool, tuple[bytes, ...]] = {}
        """Caches ``Authorizer.write_bounds`` for each value of ``default_allow``."""
        self.digest = ""
        """Caches ``Authorizer.digest``."""
        for resource, name, is_prefix, access in rules:
            names = self.names.get(resource)
            if names is None:
                names = self.names[resource] = _ResourceRules()
            names.add(name.encode("utf-8", "surrogateescape"), access, is_prefix=is_prefix)


class Authorizer:
    """The merged rules of a token, together with the default policy."""

    def __init__(
        self,
        rules: Iterable[Rule] | MergedRules,
        *,
        default_allow: bool,
        requires_list: bool = False,
    ) -> None:
        """Merge the rules. Of two rules for the same name, deny wins, then the more permissive one.

        ``requires_list`` is the key-list policy: enumerating keys needs ``list`` on the prefix.
        """
        self.requires_list = requires_list
        self._default_allow = default_allow
        self._note: DefaultAccessCallback | None = None
        merged = self._merged = rules if isinstance(rules, MergedRules) else MergedRules(rules)
        self._names, self._readable = merged.names, merged.readable
        self._reads_all = merged.reads_all
        self._write_bounds = merged.write_bounds

    def as_granted(self, permission: Permission) -> Permission:
        """Return the permission's alternative if a rule grants it, and otherwise the permission."""
        other = permission.alternative
        if other is not None and self.has_rule_for(other[0], permission.access, other[1]):
            return Permission(other[0], permission.access, other[1])
        return permission

    def grants(self, permission: Permission) -> bool:
        """Whether the rules grant a permission. ``list`` is required only under the key-list policy."""
        resource, access, name, below, _, any_name = permission
        if access is Access.LIST and not self.requires_list:
            return True
        if any_name:
            is_allowed = any(self.allows_any(each, access) for each in resource.split("|"))
            if is_allowed and self._note is not None and not self.under_deny().grants(permission):
                self._note(permission)
            return is_allowed
        if self.as_granted(permission) is not permission:
            return True
        if below:
            return self.allows_below(name, access, resource)
        return self.allows(resource, access, name)

    def require(self, permission: Permission) -> None:
        """Raise ``PermissionDenied`` unless the rules grant a permission."""
        if not self.grants(permission):
            raise denial_of(permission)

    def allows(self, resource: str, access: Access, name: bytes = b"") -> bool:
        """Whether ``access`` to one name, or to a resource without names, is allowed."""
        names = self._names.get(resource)
        found = names.find(name) if names is not None else None
        return self._default(resource, access, name) if found is None else found >= access

    def has_rule_for(self, resource: str, access: Access, name: bytes) -> bool:
        """Like ``allows``, but the default policy does not count."""
        names = self._names.get(resource)
        found = names.find(name) if names is not None else None
        return found is not None and found >= access

    def allows_below(self, prefix: bytes, access: Access, resource: str = "key") -> bool:
        """Whether ``access`` is allowed for every possible name that starts with ``prefix``."""
        names = self._names.get(resource)
        if names is None:
            return self._default(resource, access, prefix, below=True)
        found = names.find_prefix(prefix)
        if found is not None and found < access:
            return False
        for rules in (names.exact, names.prefixes):
            for name, granted in rules.items():
                if granted < access and name.startswith(prefix):
                    return False
        return found is not None or self._default(resource, access, prefix, below=True)

    def writable_below(self, prefix: bytes) -> dict[bytes, bool]:
        """Return by longest prefix whether the keys under a prefix may all be written."""
        names, writable = self._names.get("key") or _ResourceRules(), {}
        for name in (prefix, *names.prefixes):
            if name.startswith(prefix):
                found = names.find_prefix(name)
                writable[name] = self._default_allow if found is None else found >= Access.WRITE
        for name, granted in names.exact.items():
            if granted < Access.WRITE and name.startswith(prefix):
                writable[name] = False
        return writable

    def allows_any(self, resource: str, access: Access, prefix: bytes = b"") -> bool:
        """Whether ``access`` is allowed for at least one name that starts with ``prefix``."""
        names = self._names.get(resource) or _ResourceRules()
        inherited = names.find_prefix(prefix)
        if self._default_allow if inherited is None else inherited >= access:
            return True
        for rules in (names.exact, names.prefixes):
            for name, granted in rules.items():
                if granted >= access and name.startswith(prefix):
                    return True
        return False

    def writable_prefixes(self) -> list[bytes]:
        """Return the outermost key prefixes that may be written. Longer rules may exclude parts of them."""
        names = self._names.get("key") or _ResourceRules()

        def is_writable(prefix: bytes) -> bool:
            access = names.find_prefix(prefix)
            return self._default_allow if access is None else access >= Access.WRITE

        return [
            prefix
            for prefix in sorted({b"", *names.prefixes})
            if is_writable(prefix) and not (prefix and is_writable(prefix[:-1]))
        ]

    def digest(self) -> str:
        """Return a string that changes with the rules, and is the same on every node."""
        if not self._merged.digest:
            rules = [
                (resource, sorted(names.exact.items()), sorted(names.prefixes.items()))
                for resource, names in sorted(self._names.items())
            ]
            self._merged.digest = blake2b(repr(rules).encode(), digest_size=8).hexdigest()
        return self._merged.digest

    def audited(self, note: DefaultAccessCallback | None) -> Authorizer:
        """Return the same rules, with a callback for each access that only the default policy allows."""
        copy = Authorizer(
            self._merged, default_allow=self._default_allow, requires_list=self.requires_list
        )
        copy._note = note
        return copy

    def unaudited(self) -> Authorizer:
        """Return the same rules without the audit of default accesses, to check without accessing."""
        return self.audited(None)

    def under_deny(self) -> Authorizer:
        """Return the same rules with the default policy ``deny``."""
        return Authorizer(self._merged, default_allow=False, requires_list=self.requires_list)

    def rule_for(self, permission: Permission) -> Access | None:
        """Return the access that a rule gives to a permission's name, or None if no rule applies."""
        names = self._names.get(permission.resource) or _ResourceRules()
        return (names.find_prefix if permission.below else names.find)(permission.name)

    def reads_all(self, resource: str) -> bool:
        """Whether every name of a resource may be read."""
        key = (resource, self._default_allow)
        if key not in self._reads_all:
            self._reads_all[key] = self.unaudited().allows_below(b"", Access.READ, resource)
        return self._reads_all[key]

    def read_rules_for(self, resource: str, folded: bytes) -> frozenset[object] | None:
        """Return what decides the read access to a lowercased name in any letter case, for comparisons.

        Returns None if the resource has too many rules to search them for each request.
        """
        names = self._names.get(resource) or _ResourceRules()
        if len(names.exact) + len(names.prefixes) > _SEARCHED_RULES_MAX:
            return None
        found: list[object] = [self._default_allow]
        for name, access in names.exact.items():
            if name.lower() == folded:
                found.append((name, False, access >= Access.READ))
        for name, access in names.prefixes.items():
            if folded.startswith(name.lower()):
                found.append((name, True, access >= Access.READ))
        return frozenset(found)

    def reads_any_below(self, prefix: bytes) -> bool:
        """Whether the rules allow reading some key under a prefix, regardless of which keys exist."""
        return next(self._readable_below(prefix), None) is not None

    def reads_all_below(self, prefix: bytes) -> bool:
        """Whether the rules allow reading every key under a prefix. This takes logarithmic time."""
        ranges = self.readable_keys()
        at = bisect_right(ranges, prefix, key=_START) - 1
        if at < 0:
            return False
        end = ranges[at][1]
        return end is None or (end > prefix and not end.startswith(prefix))

    def hidden_below(self, prefix: bytes) -> Iterator[Range]:
        """Yield the ranges of keys under a prefix that may not be read, in order."""
        start, stop = prefix, successor(prefix)
        for begin, end in self._readable_below(prefix):
            if start < begin:
                yield start, begin
            if end is None:
                return
            start = end
        if stop is None or start < stop:
            yield start, stop

    def _readable_below(self, prefix: bytes) -> Iterator[Range]:
        """Yield the readable ranges that overlap the keys under a prefix."""
        ranges, stop = self.readable_keys(), successor(prefix)
        for at in range(max(0, bisect_right(ranges, prefix, key=_START) - 1), len(ranges)):
            begin, end = ranges[at]
            if stop is not None and begin >= stop:
                return
            if end is None or end > prefix:
                yield begin, end

    @property
    def audits_defaults(self) -> bool:
        """Whether accesses allowed by default are audited. Callers must then check each key
        individually.
        """
        return self._note is not None

    def audit_list(self, resource: str, prefix: bytes = b"") -> None:
        """Audit a list of the names under a prefix by the rules, even if it is cached or has no rows."""
        if self._note is not None:
            permission = Permission(resource, Access.READ, prefix, below=True)
            if self.rule_for(permission) is None:
                self._note(permission)

    def readable_keys(self) -> tuple[Range, ...]:
        """Return the ranges of all keys that may be read, in order."""
        if self._default_allow not in self._readable:
            self._readable[self._default_allow] = self._key_ranges(Access.READ)
        return self._readable[self._default_allow]

    def are_readable(self, keys: Sequence[bytes]) -> bytes:
        """Return one byte per key: 1 if the key may be read, and 0 otherwise."""
        if len(keys) <= _FEW_KEYS or self.audits_defaults:
            return bytes([self.allows("key", Access.READ, key) for key in keys])
        bounds = [bound for each in self.readable_keys() for bound in each if bound is not None]
        return bytes([bisect_right(bounds, key) & 1 for key in keys])

    def write_bounds(self) -> tuple[bytes, ...]:
        """Return the sorted keys at which write access alternately ends and begins (``held_keys.Bounds``)."""
        if self._default_allow not in self._write_bounds:
            ranges = self._key_ranges(Access.WRITE)
            edges = [edge for each in ranges for edge in each if edge is not None]
            bounds = edges[1:] if edges[:1] == [b""] else [b"", *edges]
            self._write_bounds[self._default_allow] = tuple(bounds)
        return self._write_bounds[self._default_allow]

    def _key_ranges(self, required: Access) -> tuple[Range, ...]:
        names = self._names.get("key") or _ResourceRules()
        # The decision can change only at the start or end of a prefix, or around an exact rule.
        bounds = {b"", *names.prefixes, *names.exact, *[name + b"\0" for name in names.exact]}
        bounds |= {end for prefix in names.prefixes if (end := successor(prefix)) is not None}
        found: list[Range] = []
        begin: bytes | None = None
        for bound in sorted(bounds):
            access = names.find(bound)
            is_allowed = self._default_allow if access is None else access >= required
            if is_allowed and begin is None:
                begin = bound
            elif not is_allowed and begin is not None:
                found.append((begin, bound))
                begin = None
        return (*found, (begin, None)) if begin is not None else tuple(found)

    def _default(self, resource: str, access: Access, name: bytes, *, below: bool = False) -> bool:
        is_allowed = self._default_allow and resource not in _NEVER_BY_DEFAULT
        if is_allowed and self._note is not None:
            self._note(Permission(resource, access, name, below))
        return is_allowed


def with_cluster_node(
    rules: Iterable[Rule], front_nodes: Sequence[str], *, default_allow: bool
) -> tuple[Rule, ...]:
    """Add rules that give the cluster's node the highest access of any node that serves its address.

    A rule that names the cluster's node, or a part of its name, takes precedence (decision 0018).
    """
    given, added = tuple(rules), []
    for resource in ("node", "session") if front_nodes else ():
        own = [rule for rule in given if rule.resource == resource]
        if not own or any(_names_cluster_node(rule) for rule in own):
            continue
        names = MergedRules(own).names[resource]
        found = [names.find(node.encode("utf-8", "surrogateescape")) for node in front_nodes]
        accesses = [access for access in found if access is not None]
        if accesses and not (default_allow and None in found):
            added.append(Rule(resource, CLUSTER_NODE, False, max(accesses)))
    return (*given, *added)


def _names_cluster_node(rule: Rule) -> bool:
    if rule.is_prefix:
        return bool(rule.name) and CLUSTER_NODE.startswith(rule.name)
    return rule.name == CLUSTER_NODE


def _stronger(one: Access, other: Access | None) -> Access:
    if other is None or one is Access.DENY:
        return one
    return other if other is Access.DENY else max(one, other)
