"""A value that bypasses typer's conversion has the result that typer would have given it."""

from datetime import datetime

import pytest
import typer

from kvnode.cli.app import app
from kvnode.cli.plain_values import NEEDS_CONVERSION, plain_value

pytestmark = pytest.mark.slow

TYPED = [
    "",
    " a ",
    "json",
    "JSON",
    "text",
    "0",
    "true",
    "ü",
    "\udcff",
    "-",
    "1",
    "007",
    "1.5",
    "-1",
    "1e3",
    "٣",
]
TYPED += ["100", "65536", "9" * 20, ".", "a//b/", __file__]
LISTS = [(), ("a", "1"), ["1", "2"], ["/", "."]]


def commands(command):
    yield command
    for inner in getattr(command, "commands", {}).values():
        yield from commands(inner)


def test_every_bypassed_value_equals_its_conversion():
    compared = 0
    for command in commands(typer.main.get_command(app)):
        context = typer.Context(command)
        for parameter in command.params:
            for value, is_default in [
                (parameter.default, True),
                *((each, False) for each in (*TYPED, *LISTS)),
            ]:
                plain = plain_value(parameter, value, is_default=is_default)
                if isinstance(plain, datetime):  # it depends on the present time
                    continue
                if plain is not NEEDS_CONVERSION:
                    converted = parameter.get_runtime_param().coerce(value, parameter, context)
                    assert (plain, type(plain)) == (converted, type(converted)), parameter.name
                    compared += 1
    assert compared > 10_000
