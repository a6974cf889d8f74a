"""The purge tests rely on the search of an open engine's files."""

from pathlib import Path

import pytest

from tests.support.engine_files import files_containing


def test_search_reports_only_the_files_with_a_pattern(tmp_path: Path) -> None:
    (tmp_path / "log").mkdir()
    (tmp_path / "log/1.seg").write_bytes(b"a secret")
    (tmp_path / "1.sst").write_bytes(b"another value")
    assert files_containing(tmp_path, [b"absent", b"secret"]) == ["1.seg"]
    assert files_containing(tmp_path, [b"absent"]) == []


def test_search_finds_a_value_that_a_compaction_moves_meanwhile(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    table = tmp_path / "1.sst"
    table.write_bytes(b"a secret")
    read_bytes = Path.read_bytes

    def read_after_compaction(path: Path) -> bytes:
        if path == table:
            table.rename(tmp_path / "2.sst")
        return read_bytes(path)

    monkeypatch.setattr(Path, "read_bytes", read_after_compaction)
    assert files_containing(tmp_path, [b"secret"]) == ["2.sst"]


def test_search_of_a_missing_directory_fails(tmp_path: Path) -> None:
    with pytest.raises(AssertionError, match="is not a directory"):
        files_containing(tmp_path / "missing", [b"secret"])
