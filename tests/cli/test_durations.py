"""Duration parsing, and its use in every option that takes a duration."""

from collections.abc import Iterator
from typing import Any

import pytest
import typer
from typer.main import get_command

from kvnode.cli.app import app
from kvnode.cli.durations import duration, seconds


@pytest.mark.parametrize(
    ("text", "meant"),
    [
        ("30", 30), ("0.5", 0.5), (" 30 ", 30), ("30s", 30), ("30 S", 30), ("1m30s", 90), ("1m 30s", 90),
        ("1 h", 3600), ("500ms", 0.5), ("1.5h", 5400), ("90 sec", 90), ("5min", 300), ("2 hours", 7200),
        ("7d", 604_800), ("1d12h", 129_600), ("0", 0),
    ],
)  # fmt: skip
def test_durations(text: str, meant: float) -> None:
    assert seconds(text) == meant


@pytest.mark.parametrize("text", ["", "soon", "1:30", "1,5", "5 parsecs", "nan", "1m30", "--"])
def test_invalid_duration_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="invalid duration: write 30s"):
        seconds(text)


def test_range_error_names_the_limits() -> None:
    with pytest.raises(typer.BadParameter, match="100 s is not between 0 s and 60 s"):
        duration(0, 60)("100s")
    with pytest.raises(typer.BadParameter, match="inf s is not between 0 s and 315360000 s"):
        duration()("inf")


def _options(command: Any) -> Iterator[Any]:
    for inner in getattr(command, "commands", {}).values():
        yield from _options(inner)
    yield from (param for param in command.params if param.param_type_name == "option")


def test_every_time_option_accepts_units() -> None:
    """The only float options that are not durations are the benchmark's rates."""
    options = list(_options(get_command(app)))
    assert len([option for option in options if option.metavar == "DURATION"]) > 20
    numbers = {o.opts[0] for o in options if isinstance(o.default, float) and o.metavar is None}
    assert numbers == {"--rate", "--max-rate"}
