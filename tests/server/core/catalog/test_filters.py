"""Filter expressions: their results, and the errors for invalid ones."""

from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvnode.errors import BadRequest
from kvnode.server.core.catalog.filter_fields import (
    BOOLEAN,
    CHECK,
    HEALTH,
    TEXT,
    TEXTS,
    map_of,
    object_of,
)
from kvnode.server.core.catalog.filters import parse_filter

ITEM: dict[str, Any] = {
    "Node": "n1",
    "Port": 80,
    "Up": True,
    "Empty": "",
    "Tags": ("prod", "a b"),
    "Meta": {"team": "x", "a.b": "c"},
    "TaggedAddresses": None,
    "Checks": [{"Status": "passing"}, {"Status": "critical"}],
    "Service": {"Service": "web"},
}
SCHEMA = object_of(
    "Node Empty",
    "Port",
    Up=BOOLEAN,
    Tags=TEXTS,
    Meta=map_of(TEXT),
    TaggedAddresses=map_of(TEXT),
    Checks=HEALTH.members["Checks"],
    Service=object_of("Service"),
)


@pytest.mark.parametrize(
    ("expression", "wanted"),
    [
        ('Node == "n1"', True),
        ("Node == n1", True),
        ("Node == `n1`", True),
        ('Node != "n1"', False),
        ("Port == 80", True),
        ("Port==81 or Up==true", True),
        ("Up == false", False),
        ('"prod" in Tags', True),
        ("`a b` in Tags", True),
        ("staging not in Tags", True),
        ("Tags contains prod", True),
        ("Tags not contains prod", False),
        ("team in Meta", True),
        ("Meta.team == x", True),
        ('Meta["a.b"] == "c"', True),
        ("Meta.none == x", False),
        ("Meta.none != x", True),
        ("Meta.none is empty", True),
        ("TaggedAddresses.lan is empty", True),
        ("Empty is empty", True),
        ("Node is not empty", True),
        ("Service.Service == web", True),
        ("Checks.Status == critical", True),
        ("Checks.Status == warning", False),
        ('"n" in Node', True),
        ("Node contains 1.0", False),
        ("not Node == n2 and (Port == 1 or Port == 80)", True),
        ("Port == 1 and Port == 80 or Node == n1", True),
        ("Port == 1 and (Port == 80 or Node == n1)", False),
        ('Node == "a\\"b"', False),
    ],
)
def test_expression_gives_the_expected_result(expression: str, wanted: bool) -> None:
    assert parse_filter(expression, SCHEMA)(ITEM) is wanted


@pytest.mark.parametrize(
    "expression",
    [
        "",
        "Node",
        "Node =",
        "x = y",
        "not a valid expression((",
        "Node == n1)",
        "(Node == n1",
        "Node == n1 and",
        "Node is full",
        "in Tags",
        "(" * 100 + "Node == n1",
        "not " * 100 + "Node == n1",
        "Node == x" + " or Node == x" * 1000,
        '"',
    ],
)
def test_invalid_expression_is_rejected(expression: str) -> None:
    with pytest.raises(BadRequest, match="Failed to create boolean expression evaluator"):
        parse_filter(expression, SCHEMA)


@pytest.mark.parametrize("expression", ["None == x", "Node.x == y", "Service.None is empty"])
def test_unknown_selector_is_rejected(expression: str) -> None:
    with pytest.raises(BadRequest, match="is not valid"):
        parse_filter(expression, SCHEMA)(ITEM)


@given(st.text('()[]."`\\ =!andortisNdeTgcp1', max_size=60))
def test_arbitrary_input_raises_only_bad_request(expression: str) -> None:
    with suppress(BadRequest):
        parse_filter(expression, SCHEMA)(ITEM)


@pytest.mark.parametrize(
    ("expression", "reason"),
    [
        (
            "Port == x",
            'coerce value "x" for selector "Port": strconv.ParseInt: parsing "x": invalid',
        ),
        ("Port != 80.0", 'parsing "80.0": invalid syntax'),
        ("Port == 99999999999999999999", "value out of range"),
        ('Port == " 80"', "invalid syntax"),
        ("Up == yes", 'selector "Up": strconv.ParseBool: parsing "yes": invalid syntax'),
        ("Tags == prod", 'Invalid match operator "Equal" for selector "Tags"'),
        ("Meta != x", 'Invalid match operator "Not Equal" for selector "Meta"'),
        ("Service == web", 'Invalid match operator "Equal" for selector "Service"'),
        ("80 in Port", 'Invalid match operator "In" for selector "Port"'),
        ("Port not matches 8", 'Invalid match operator "Not Matches" for selector "Port"'),
        ("Service is not empty", 'Invalid match operator "Is Not Empty" for selector "Service"'),
        ("Meta.a.b == x", 'Selector "Meta.a.b" is not valid'),
        ('Node matches "("', 'Failed to compile regular expression "(": error parsing regexp: '),
    ],
)
def test_value_of_the_wrong_type_is_rejected(expression: str, reason: str) -> None:
    """The messages are Consul's, and they are raised before any item is filtered."""
    with pytest.raises(BadRequest) as caught:
        parse_filter(expression, SCHEMA)
    assert reason in str(caught.value)


@pytest.mark.parametrize(
    ("expression", "wanted"),
    [
        ('Port == "0x50" and Port == "8_0" and Port == "0120" and Port == "+80"', True),
        ("Up == 1 and Up == T", True),
        ('Node matches "^n[0-9]$"', True),
        ("Node not matches 2", True),
        ("Meta.none matches a", False),
        ("Checks.Status != passing", True),  # one of the checks has another status
        ("not Checks.Status == passing", False),
        ("Checks is empty", False),
    ],
)
def test_values_are_converted_to_the_type_of_the_field(expression: str, wanted: bool) -> None:
    assert parse_filter(expression, SCHEMA)(ITEM) is wanted


def test_omitted_field_counts_as_empty() -> None:
    assert parse_filter('Notes == "" and ServiceTags is empty', CHECK)({})
