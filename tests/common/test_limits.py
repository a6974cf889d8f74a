"""The declared limits, their messages, and their table in the manual."""

from pathlib import Path

import pytest

from kvnode.common import limits
from kvnode.common.limits import Limit, LimitError

ROOT = Path(__file__).parents[2]


def test_manual_lists_every_limit() -> None:
    manual = (ROOT / "docs/reference/limits.md").read_text()
    assert f"\n{limits.as_markdown()}\n\n" in manual, (
        "paste the output of python -m kvnode.common.limits"
    )


def test_every_limit_is_used() -> None:
    source = "".join(
        path.read_text() for path in (ROOT / "kvnode").rglob("*.py") if path.name != "limits.py"
    )
    declared = [name for name, value in vars(limits).items() if isinstance(value, Limit)]
    assert [name for name in declared if name not in source] == []


def test_text_is_measured_in_utf8_bytes() -> None:
    limit = Limit("area", "the name", 1024, "bytes")
    limit.check_text("é" * 512)
    with pytest.raises(LimitError, match=r"^the name is 1026 bytes; the limit is 1 KiB$"):
        limit.check_text("é" * 513)
