"""Formats the result of a login, and its explanation."""

import json
from collections.abc import Iterator, Sequence

from kvnode.cli.streams import one_line
from kvnode.common.net.documents.acl import LoginExplanationJson, RuleOutcomeJson


def format_prefixes(prefixes: Sequence[str]) -> str:
    """Describe the key prefixes that a token may write, as the object of "may write"."""
    if "" in prefixes:
        return "in all folders"
    return one_line(f"under {', '.join(prefixes)}") if prefixes else "in no folder"


def format_explanation(explanation: LoginExplanationJson) -> str:
    """Format a response of ``/v1/acl/login/explain``."""
    lines = [
        f"{kind}.{name} = {json.dumps(value, ensure_ascii=False)}"
        for kind, claims in explanation["Identity"].items()
        for name, value in claims.items()
    ] or ["None of the mapped claims is present."]
    for rule in explanation["Rules"]:
        lines += ["", *_rule_lines(rule)]
    lines.append("")
    if not explanation["Rules"]:
        lines.append("The auth method has no binding rules.")
    lines += [f"The role or policy {name} does not exist." for name in explanation["Missing"]]
    if explanation["Error"]:
        lines.append(f"The login fails: {explanation['Error']}")
    else:
        lines.append(f"The login may write {format_prefixes(explanation['WritablePrefixes'])}")
    return "".join([f"{one_line(line)}\n" for line in lines])


def _rule_lines(rule: RuleOutcomeJson) -> Iterator[str]:
    yield f"Rule {rule['ID'][:8]}: {rule['BindType']} {rule['BindName']}"
    for field in ("Selector", "BindPattern"):
        if rule.get(field):
            yield f"  {field}: {rule[field]}"
    yield (
        f"  Binds: {', '.join(rule['Bound'])}"
        if rule["Bound"]
        else f"  Binds nothing: {rule['Reason']}"
    )
    for each in rule["Skipped"]:
        yield f'  Skipped: "{each["Value"]}" {each["Reason"]}'
