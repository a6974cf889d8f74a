"""New wire and storage formats must declare a feature level, and released ones must not change."""

from enum import IntEnum
from hashlib import sha256
from typing import NamedTuple

import pytest

from kvnode.server.core import feature_levels
from kvnode.server.core.feature_levels import LEVEL, as_written, level_of, may_need_level, since
from kvnode.server.core.features import RELEASES, Feature
from tests.suites.wire_formats.formats import FILE, found

RELEASED_DIGESTS = {
    0: "097a04301ae12bf1",
    1: "28ea47aa5feef93a",
    2: "d9e892a90377565c",
    3: "96a3c61dbca312ef",
    4: "4890ec056da1d301",
    5: "0c95faecd35e6d6c",
    6: "a1fe831987b919cc",
    7: "a4e77f1fd0bf671a",
    8: "0d87a1b6df4350e1",
}
"""The digest of the lines of each released feature level. These lines never change."""


def test_everything_new_has_a_level() -> None:
    """If this fails after an addition, follow the steps in the docstring of ``feature_levels``."""
    known = FILE.read_text().splitlines()
    now = found()
    for level, digest in RELEASED_DIGESTS.items():
        frozen = [line for line in known if line.startswith(f"{level} ")]
        assert sha256("\n".join(frozen).encode()).hexdigest()[:16] == digest
    unknown = [line for line in now if line not in known]
    undeclared = [line for line in unknown if int(line.split()[0]) in RELEASED_DIGESTS]
    assert not undeclared, f"declare these unreleased formats with level {len(RELEASED_DIGESTS)}"
    assert not unknown, "add these lines to tests/suites/wire_formats/formats.txt"
    gone = [line for line in known if line not in now]
    assert not gone, "existing volumes and peers still use these formats"
    assert max(int(line.split()[0]) for line in known) <= LEVEL
    assert sorted(RELEASES) == list(range(LEVEL + 1))


class Colour(IntEnum):
    RED = 1
    BLUE = 2


class Old(NamedTuple):
    name: str
    colour: int = Colour.RED
    weight: int = 0
    height: int = 0


class Holder(NamedTuple):
    parts: tuple[Old, ...]
    last: Old | None = None


@pytest.fixture
def declared(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(feature_levels, "_SHAPES", {})
    since(colour={Colour.BLUE: Feature.ACLS}, weight=Feature.ACLS, height=Feature.BACKUP_TIME)(Old)


@pytest.mark.usefixtures("declared")
def test_level_of_a_value_depends_on_the_fields_it_uses() -> None:
    assert level_of(Old("a")) == 0
    assert level_of(Old("a", Colour.BLUE)) == 1
    assert level_of(Old("a", weight=3)) == 1
    assert level_of(Holder((Old("a"), Old("b", height=1)))) == 2
    assert may_need_level(Holder)
    assert not may_need_level(int)


@pytest.mark.usefixtures("declared")
def test_trailing_new_fields_with_default_values_are_omitted() -> None:
    assert as_written(Old("a")) == ("a", 1)
    plain = ("a", 1)
    assert as_written(plain) is plain, "a plain tuple was copied"
    assert as_written(Old("a", weight=3)) == ("a", 1, 3)
    assert as_written(Old("a", height=3)) == ("a", 1, 0, 3)
    assert as_written(Holder((Old("a"),))) == ((("a", 1),), None)


@pytest.mark.usefixtures("declared")
def test_new_field_must_be_last() -> None:
    with pytest.raises(AssertionError, match="to the end"):
        since(colour=Feature.ACLS)(Old)
