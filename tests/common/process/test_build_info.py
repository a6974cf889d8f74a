"""Detection of a compiled installation."""

import pytest

from kvnode.common.process import build_info


def test_is_compiled_looks_next_to_the_raft_core(monkeypatch: pytest.MonkeyPatch) -> None:
    """The source file stands in for the extension module, so this fails if either file moves."""
    monkeypatch.setattr(build_info, "EXTENSION_SUFFIXES", [".py"])
    assert build_info.is_compiled()
    monkeypatch.setattr(build_info, "EXTENSION_SUFFIXES", [".missing"])
    assert not build_info.is_compiled()
