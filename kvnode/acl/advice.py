"""Warns about rules that are valid, but probably do not match what their author expects."""

from __future__ import annotations

from collections.abc import Iterable

from kvnode.acl.rules import INTENTION, Rule
from kvnode.acl.templates import NAME


def warning_for(rules: Iterable[Rule], *, is_template: bool) -> str:
    """Return a warning about the first rule with a pattern that is matched literally, or else "".

    Such rules are not rejected, because Consul accepts them, and a key can contain any character.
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
