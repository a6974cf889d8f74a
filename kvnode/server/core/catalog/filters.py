"""Consul's filter expressions (``?filter=``), such as ``Node == "n1" and "prod" in ServiceTags``.

::

    any      = all { "or" all }              all   = term { "and" term }
    term     = "not" term | "(" any ")" | match
    match    = selector ( "==" | "!=" | ["not"] "contains" ) value
             | selector ["not"] "matches" value
             | selector "is" ["not"] "empty" | value ["not"] "in" selector
    selector = name { "." name | "[" string "]" }

A filter is evaluated on the JSON of each response item, so selectors use the response's field names
(``filter_fields``). A path through a list matches if any item matches. Regular expressions use RE2, as
in Go, and run in linear time. ``kvnode.common.limits`` limits their size and the cost per item.
"""

import re
from collections.abc import Callable
from typing import Any, Final

from kvnode.common import limits
from kvnode.common.gocompat.go_text import quote
from kvnode.common.gocompat.regexp import Pattern, PatternBudget, parse_pattern
from kvnode.errors import BadRequest
from kvnode.server.core.catalog.filter_fields import ZERO, Field, FieldType, parse_value

Filter = Callable[[Any], bool]
"""Decides whether an item is included in the response."""

LENGTH_MAX: Final = limits.FILTER_LENGTH.maximum
DEPTH_MAX: Final = limits.FILTER_DEPTH.maximum
_COMPARISON_COST: Final = 200
"""The cost of any comparison, in the unit of ``limits.MATCH_COST``."""
_TOKEN: Final = re.compile(
    r"""\s*(?:(==|!=|[().\[\]])|"((?:[^"\\]|\\.)*)"|`([^`]*)`|(-?[0-9]+\.[0-9]+(?![\w.])|[A-Za-z0-9_/:-]+))"""
)
_KEYWORDS: Final = frozenset({"and", "or", "not", "in", "is", "contains", "matches", "empty"})

_OPERATORS: Final = {
    FieldType.TEXT: ("Equal", "In", "Matches", "Is Empty"),
    FieldType.NUMBER: ("Equal", "Is Empty"),
    FieldType.BOOLEAN: ("Equal", "Is Empty"),
    FieldType.TEXTS: ("In", "Is Empty"),
    FieldType.MAP: ("In", "Is Empty"),
    FieldType.OBJECT: (),
    FieldType.OBJECTS: ("Is Empty",),
}
"""The operators that each field type supports. Consul allows ``is empty`` only for lists and maps."""

Token = tuple[str, bool]
"""The token's text, and whether it was quoted."""


def parse_filter(expression: str, schema: Field, *, is_stored: bool = False) -> Filter:
    """Compile a filter for items with the schema ``schema``.

    A stored expression is exempt from the size limits of regular expressions, because an earlier version may
    have accepted it.

    Raises:
        BadRequest: The expression has a syntax error, an unknown selector or a value of the wrong type.
    """
    if len(expression) > LENGTH_MAX:
        raise _invalid_filter(f"it is longer than {LENGTH_MAX} characters")
    budget = _Budget(parse_pattern if is_stored else PatternBudget().compile)
    parser = _Parser(_tokens(expression), schema, budget)
    matches = parser.any_of(0)
    parser.end()

    def evaluate(item: Any) -> bool:
        budget.item_cost = 0
        return matches(item)

    return evaluate


class _Budget:
    """Tracks the cost of one filter. An item is evaluated without yielding to the event loop."""

    def __init__(self, compile_pattern: Callable[[str], Pattern]) -> None:
        self.compile_pattern = compile_pattern
        self.item_cost = 0

    def charge(self, cost: int) -> None:
        """Account for a comparison before it runs, and raise ``BadRequest`` if it costs too much."""
        self.item_cost += _COMPARISON_COST + cost
        try:
            limits.MATCH_COST.check(self.item_cost)
        except limits.LimitError as error:
            raise BadRequest(f"Failed to evaluate the filter: {error}; simplify it") from error


def _invalid_filter(reason: str) -> BadRequest:
    return BadRequest(f"Failed to create boolean expression evaluator: {reason}")


def _tokens(expression: str) -> list[Token]:
    found: list[Token] = []
    at, end = 0, len(expression.rstrip())
    while at < end:
        match = _TOKEN.match(expression, at)
        if match is None:
            raise _invalid_filter(f"invalid token at {expression[at:].strip()[:20]!r}")
        sign, quoted, raw, word = match.groups()
        if quoted is not None:
            found.append((re.sub(r"\\(.)", r"\1", quoted), True))
        elif raw is not None:
            found.append((raw, True))
        else:
            found.append((sign or word, False))
        at = match.end()
    return found


class _Parser:
    """A recursive-descent parser that compiles tokens to a ``Filter``."""

    def __init__(self, tokens: list[Token], schema: Field, budget: _Budget) -> None:
        self._tokens = tokens
        self._budget = budget
        self._schema = schema
        self._at = 0

    def any_of(self, depth: int) -> Filter:
        if depth > DEPTH_MAX:
            raise _invalid_filter("it is nested too deeply")
        parts = [self._all_of(depth)]
        while self._take("or"):
            parts.append(self._all_of(depth))
        return parts[0] if len(parts) == 1 else lambda item: any(part(item) for part in parts)

    def _all_of(self, depth: int) -> Filter:
        parts = [self._term(depth)]
        while self._take("and"):
            parts.append(self._term(depth))
        return parts[0] if len(parts) == 1 else lambda item: all(part(item) for part in parts)

    def _term(self, depth: int) -> Filter:
        if self._take("not"):
            if depth > DEPTH_MAX:
                raise _invalid_filter("it is nested too deeply")
            inner = self._term(depth + 1)
            return lambda item: not inner(item)
        if self._take("("):
            inner = self.any_of(depth + 1)
            self._expect(")")
            return inner
        return self._match()

    def end(self) -> None:
        if self._at < len(self._tokens):
            raise _invalid_filter(f"unexpected {self._tokens[self._at][0]!r}")

    # -- one comparison -----------------------------------------------------------------------------

    def _match(self) -> Filter:
        after = self._peek(1), self._peek(2)
        if after[0] == "in" or after == ("not", "in"):
            value = self._value()
            negated = self._take("not")
            self._expect("in")
            return self._compare(self._selector(), "In", value, negated=negated)
        path = self._selector()
        for sign in ("==", "!="):
            if self._take(sign):
                return self._compare(path, "Equal", self._value(), negated=sign == "!=")
        if self._take("is"):
            negated = self._take("not")
            self._expect("empty")
            return self._compare(path, "Is Empty", "", negated=negated)
        negated = self._take("not")
        for word, operator in (("contains", "In"), ("matches", "Matches")):
            if self._take(word):
                return self._compare(path, operator, self._value(), negated=negated)
        raise _invalid_filter(f"a comparison is expected after {'.'.join(path)!r}")

    def _compare(
        self, path: tuple[str, ...], operator: str, value: str, *, negated: bool
    ) -> Filter:
        """Compile one comparison.

        Raises:
            BadRequest: The selector, operator or value is invalid.
        """
        field = _look_up(self._schema, path)
        selector = quote(".".join(path))
        if operator not in _OPERATORS[field.kind]:
            negation = "Is Not Empty" if operator == "Is Empty" else f"Not {operator}"
            shown = negation if negated else operator
            raise _invalid_filter(f"Invalid match operator {quote(shown)} for selector {selector}")
        try:
            expected = parse_value(field, value) if operator == "Equal" else value
        except ValueError as error:
            reason = f"Failed to coerce value {quote(value)} for selector {selector}: {error}"
            raise _invalid_filter(reason) from error
        holds = _test(operator, expected, self._budget)
        test: Filter = (lambda found: not holds(found)) if negated else holds
        # A missing map key equals nothing, contains nothing, and is empty.
        return _at_path(self._schema, path, test, absent=negated is not (operator == "Is Empty"))

    def _selector(self) -> tuple[str, ...]:
        path = [self._name()]
        while True:
            if self._take("."):
                path.append(self._name())
            elif self._take("["):
                path.append(self._value())
                self._expect("]")
            else:
                return tuple(path)

    def _name(self) -> str:
        if self._at < len(self._tokens):
            text, quoted = self._tokens[self._at]
            if not quoted and text not in _KEYWORDS and text[0].isalpha():
                self._at += 1
                return text
        raise _invalid_filter("a field name is expected")

    def _value(self) -> str:
        if self._at < len(self._tokens):
            text, quoted = self._tokens[self._at]
            if quoted or text not in ("==", "!=", "(", ")", ".", "[", "]"):
                self._at += 1
                return text
        raise _invalid_filter("a value is expected")

    def _peek(self, ahead: int = 0) -> str:
        at = self._at + ahead
        if at >= len(self._tokens) or self._tokens[at][1]:
            return ""
        return self._tokens[at][0]

    def _take(self, word: str) -> bool:
        if self._peek() == word:
            self._at += 1
            return True
        return False

    def _expect(self, word: str) -> None:
        if not self._take(word):
            raise _invalid_filter(f"{word!r} is expected")


# -- evaluation -------------------------------------------------------------------------------------


def _test(operator: str, wanted: Any, budget: _Budget) -> Filter:
    """Return a function that applies an operator to a field's value and charges the budget."""
    if operator == "Matches":
        return _matcher(wanted, budget)

    def test(found: Any) -> bool:
        budget.charge(len(found) if operator == "In" else 0)
        if operator == "Equal":
            return bool(found == wanted)
        return wanted in found if operator == "In" else not found

    return test


def _matcher(source: str, budget: _Budget) -> Filter:
    try:
        pattern = budget.compile_pattern(source)
    except ValueError as error:
        raise _invalid_filter(
            f"Failed to compile regular expression {quote(source)}: {error}"
        ) from error

    def matches(found: str) -> bool:
        budget.charge(pattern.cost(found))
        return bool(pattern(found))

    return matches


def _look_up(field: Field, path: tuple[str, ...]) -> Field:
    """Return the schema of the field that a selector names."""
    for number, name in enumerate(path, 1):
        found = field.inner if field.kind is FieldType.MAP else field.members.get(name)
        if found is None:
            raise _invalid_filter(f"Selector {quote('.'.join(path[:number]))} is not valid")
        field = found
    return field


def _at_path(field: Field, path: tuple[str, ...], test: Filter, *, absent: bool) -> Filter:
    """Return a filter that applies ``test`` at ``path``. ``absent`` is the result for a missing map key."""
    if not path:
        zero = ZERO[field.kind]
        return lambda item: test(zero if item is None else item)
    name = path[0]
    if field.kind is FieldType.MAP:
        assert field.inner is not None, "the path was validated"
        inner = _at_path(field.inner, path[1:], test, absent=absent)
        return lambda item: inner(item[name]) if item and name in item else absent
    inner = _at_path(field.members[name], path[1:], test, absent=absent)
    if field.kind is FieldType.OBJECTS:
        return lambda items: any(inner(item.get(name)) for item in items or ())
    return lambda item: inner(item.get(name) if item else None)
