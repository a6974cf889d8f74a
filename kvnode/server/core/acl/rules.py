"""Parses the rules of a policy, written in HCL or JSON.

``key_prefix "app/" { policy = "write" }``
    applies to every key with that prefix; ``key`` applies to one key
``operator = "read"``
    applies to a resource that has no names

Objects are decoded as tuples of pairs, never as dicts, because a dict would drop all but the last of
several equal keys, and a deny with them.
"""

import json
import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from kvnode.common.gocompat.go_text import quote
from kvnode.server.config.hcl import parse_hcl
from kvnode.server.core.store.commands.permissions import Access as Access


class Rule(NamedTuple):
    """One rule of a policy."""

    resource: str
    """One of ``NAMED`` or ``UNNAMED``."""
    name: str
    """The name or prefix that the rule applies to. Empty for a resource without names."""
    is_prefix: bool
    """Whether the rule applies to every name that starts with ``name``."""
    access: Access

    def __str__(self) -> str:
        """Return the rule's head as it is written, such as ``key_prefix "app/"``."""
        return f"{self.resource}{'_prefix' if self.is_prefix else ''} {_quoted(self.name)}"


NAMED: Final = ("agent", "event", "key", "node", "query", "service", "session")
"""Resources whose rules apply to one name or to a prefix of names."""
UNNAMED: Final = ("acl", "keyring", "mesh", "operator", "peering")
"""Resources without names."""
INTENTION: Final = "intention"
"""A pseudo-resource that is derived from the ``intentions`` attribute of service rules."""

_LEVELS: Final = {access.name.lower(): access for access in Access}


_UNENCODABLE: Final = re.compile(r"[\ud800-\udc7f\udd00-\udfff]")
"""Lone surrogates that do not stand for a byte (``surrogateescape``)."""
_PROBLEMS_MAX: Final = 10
_QUOTED_MAX: Final = 200
"""Characters of a name or value that an error message repeats."""

_Object = tuple[tuple[str, Any], ...]


class ParsedRules(NamedTuple):
    """The result of ``parse_stored_rules``."""

    rules: tuple[Rule, ...]
    problems: tuple[str, ...]
    """The first few reasons for which ``parse_rules`` rejects the text; empty if it accepts it."""


def parse_rules(text: str) -> tuple[Rule, ...]:
    """Parse the rules of a new policy strictly.

    An unknown word is an error, because a misspelt rule would not have the effect that was intended. So is
    an attribute that is set twice to different values.

    Raises:
        ValueError: The syntax or a rule is invalid.
    """
    rules, problems = parse_stored_rules(text)
    if problems:
        raise ValueError(problems[0])
    return rules


def parse_stored_rules(text: str) -> ParsedRules:
    """Parse a policy that Consul or an earlier release has accepted, without losing a deny.

    Unknown words are ignored, as in Consul. If an attribute is set several times, ``deny`` wins, and
    otherwise the last value. A rule without a valid level denies.

    Raises:
        ValueError: The text is neither HCL nor JSON. ``lookup.rules_of`` rejects every token that has
            such a policy.
    """
    parsed = _parse(text)
    if text.count("\r") > text.count("\r\n") and _has_hidden_rules(text, parsed):
        problem = (
            "Failed to parse ACL rules: a comment hides the rules after it, because its line ends with "
            "CR; save the policy with LF or CRLF line endings"
        )
        return ParsedRules(parsed.rules, (problem, *parsed.problems))
    return parsed


def _has_hidden_rules(text: str, parsed: ParsedRules) -> bool:
    """In HCL, only LF ends a comment. The hidden rules stay inactive, so no stored policy gains any."""
    try:
        intended = _parse(text.replace("\r\n", "\n").replace("\r", "\n"))
    except ValueError:
        return False
    return not set(intended.rules) <= set(parsed.rules)


def _parse(text: str) -> ParsedRules:
    try:
        if text.lstrip().startswith("{"):
            document = json.loads(text, object_pairs_hook=tuple)
        else:
            document = parse_hcl(text, tuple)
    except (ValueError, RecursionError) as error:
        raise ValueError(f"Failed to parse ACL rules: {error}") from None
    reader = _RuleReader()
    rules = tuple(reader.rules(document))
    return ParsedRules(rules, tuple(reader.problems))


class _RuleReader:
    """Extracts the rules from a decoded document, and records its errors."""

    def __init__(self) -> None:
        self.problems: list[str] = []

    def rules(self, document: _Object) -> Iterator[Rule]:
        for word, values in _grouped(document).items():
            if word in UNNAMED:
                access = self._level(word, "", values)
                if access is not None:
                    yield Rule(word, "", False, access)
            elif word.removesuffix("_prefix") in NAMED:
                for label, body in self._blocks(word, values):
                    yield from self._named_rules(word, label, body)
            else:
                self._report(f"Failed to parse ACL rules: invalid key {_quoted(word)}")

    def _blocks(self, word: str, values: list[Any]) -> Iterator[tuple[str, _Object]]:
        """Yield the name and body of each rule, however the text groups them."""
        for value in values:
            for group in self._objects(word, value):
                for label, bodies in group:
                    for body in self._objects(word, bodies):
                        yield _UNENCODABLE.sub("\ufffd", label), body

    def _objects(self, word: str, value: Any) -> Iterator[_Object]:
        """Yield an object, or each object of a list. Any other value counts as an empty object."""
        for item in value if isinstance(value, list) else [value]:
            if isinstance(item, tuple):
                yield item
            else:
                self._report(f'Invalid {word} policy: it is written {word} "name" {{ … }}')
                yield ()

    def _named_rules(self, word: str, label: str, body: _Object) -> Iterator[Rule]:
        resource = word.removesuffix("_prefix")
        attributes = _grouped(body)
        access = self._level(word, label, attributes.pop("policy", [""]))
        if access is None:
            self._report_level(word, label, "")
            access = Access.DENY
        yield Rule(resource, label, resource != word, access)
        if resource == "service":
            given = [value or "" for value in attributes.pop("intentions", [""])]
            intentions = self._level(f"{word} intentions", label, given)
            if intentions is None:
                intentions = min(access, Access.READ)
            yield Rule(INTENTION, label, resource != word, intentions)
        for name in attributes:
            self._report(f"{_invalid(word, label)}: invalid key {_quoted(name)}")

    def _level(self, word: str, label: str, values: list[Any]) -> Access | None:
        """Return the level that the values of one attribute give, or None if it is empty."""
        names = [value.lower() if isinstance(value, str) else None for value in values]
        if len(set(names)) > 1:
            self._report(f"{_invalid(word, label)}: the level is set more than once; keep one")
        if "deny" in names:
            return Access.DENY
        if names[-1] == "":
            return None
        access = _LEVELS.get(names[-1] or "")
        if access is None or (access is Access.LIST and not word.startswith("key")):
            self._report_level(word, label, values[-1])
            return Access.DENY
        return access

    def _report_level(self, word: str, label: str, value: Any) -> None:
        levels = "deny, read, list or write" if word.startswith("key") else "deny, read or write"
        self._report(f"{_invalid(word, label)}: {_quoted(value)} is not {levels}")

    def _report(self, problem: str) -> None:
        if len(self.problems) < _PROBLEMS_MAX:
            self.problems.append(problem)


def _grouped(pairs: _Object) -> dict[str, list[Any]]:
    """Return all values of each key. Keys are case-insensitive, as in Consul."""
    groups: dict[str, list[Any]] = {}
    for key, value in pairs:
        groups.setdefault(key.lower(), []).append(value)
    return groups


def _invalid(word: str, label: str) -> str:
    return f"Invalid {word} policy" + (f" for {_quoted(label)}" if label else "")


def _quoted(value: Any) -> str:
    """Quote a scalar for an error message. Large and nested values are not spelled out."""
    if isinstance(value, list | tuple) or (isinstance(value, int) and value.bit_length() > 64):
        return "the value"
    return quote(str(value)[:_QUOTED_MAX])
