"""Warns about rules that are valid, but probably do not match what their author expects."""

import re
from collections.abc import Iterable
from itertools import permutations
from typing import Final

from kvnode.server.core.acl.rules import INTENTION, Access, Rule
from kvnode.server.core.acl.templates import NAME, expand, is_identity_name

_EXAMPLE: Final = "shop"
_NOT_IN_NAME: Final = re.compile(r"[^a-z0-9\-_]")
_COMPARED_RULES_MAX: Final = 50
"""Rules are compared in pairs on the event loop, so only this many are."""


def warning_for(rules: Iterable[Rule], *, is_template: bool) -> str:
    """Return a warning about the rules of a policy or a template, or an empty string."""
    listed = list(rules)
    overlap = overlap_warning(listed) if is_template else ""
    return overlap or literal_warning(listed, is_template=is_template)


def literal_warning(rules: Iterable[Rule], *, is_template: bool) -> str:
    """Return a warning about the first rule with a pattern that is matched literally, or else "".

    The API accepts such rules, because Consul accepts them, and a key can contain any character.
    """
    for rule in rules:
        if rule.resource == INTENTION:
            continue
        if "*" in rule.name:
            stem = rule.name.rstrip("*")
            advice = "write one rule for each name"
            if "*" not in stem:
                advice = f"{rule._replace(name=stem, is_prefix=True)} matches any ending"
            return f'{rule} has no wildcard, so "*" matches only an asterisk; {advice}'
        if NAME in rule.name and not is_template:
            return f"{rule} is matched literally, because only a template fills in {NAME}"
    return ""


def overlap_warning(rules: Iterable[Rule]) -> str:
    """Return a warning if a template grants two different names access to one resource, or else "".

    The API accepts such a template, because it is safe if its operator controls the names.
    """
    grants = [
        rule
        for rule in rules
        if NAME in rule.name and rule.access is not Access.DENY and rule.resource != INTENTION
    ]
    grants.sort(key=lambda rule: len(rule.name))  # gives the simplest example
    for first, second in permutations(grants[:_COMPARED_RULES_MAX], 2):
        if first.resource != second.resource:
            continue
        first_name = _name_to_match(first, second.name.replace(NAME, _EXAMPLE))
        [one] = expand([first], first_name)
        second_name = _name_to_match(second, one.name)
        [other] = expand([second], second_name)
        if first_name != second_name and (_covers(one, other) or _covers(other, one)):
            shared = one if _covers(other, one) else other
            return (
                f'{first} for "{first_name}" and {second} for "{second_name}" both grant {shared}; '
                "give each rule a suffix or a folder that no name can produce in the other"
            )
    return ""


def _name_to_match(rule: Rule, target: str) -> str:
    """Return the name that brings a rule's expansion closest to ``target``, or else the example name."""
    before, after, *_ = rule.name.split(NAME)
    if not target.startswith(before):
        return _EXAMPLE
    word = _leading_word(target.removeprefix(before))
    name = word.removesuffix(_leading_word(after))
    return name if is_identity_name(name) else _EXAMPLE


def _leading_word(text: str) -> str:
    return _NOT_IN_NAME.split(text, maxsplit=1)[0]


def _covers(rule: Rule, other: Rule) -> bool:
    return other.name.startswith(rule.name) if rule.is_prefix else other.name == rule.name
