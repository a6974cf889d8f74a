"""uvloop is preferred, but optional."""

import sys

import pytest

from kvnode.common.process.event_loop import loop_factory


def test_uvloop_is_used_only_if_it_is_installed(monkeypatch: pytest.MonkeyPatch) -> None:
    uvloop = pytest.importorskip("uvloop")
    assert loop_factory() is uvloop.new_event_loop
    monkeypatch.setitem(sys.modules, "uvloop", None)
    assert loop_factory() is None
