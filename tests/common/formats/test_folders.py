"""Importing keys from a directory, and exporting them to one."""

import errno
from pathlib import Path

import pytest

from kvnode.common.formats import Item
from kvnode.common.formats.folders import DATA, file_names, read_folder, write_folder
from tests.common.formats.imported import values


def test_directory_is_read_without_following_outside_links(tmp_path: Path) -> None:
    (tmp_path / "db").mkdir()
    (tmp_path / "db" / "host").write_bytes(b"db.local\r\n")
    (tmp_path / ".hidden").write_bytes(b"\xff")
    (tmp_path / ".git").mkdir()
    (tmp_path / ".git" / "config").write_text("x")
    (tmp_path / "link").symlink_to("db/host")
    assert values(read_folder(tmp_path)) == {
        ".hidden": b"\xff", "db/host": b"db.local\r\n", "link": b"db.local\r\n",
    }  # fmt: skip
    for name, target in (
        ("bad", ".."),
        ("bad", "nothing"),
        ("bad", "db"),
        ("bad", ".git/config"),
        (DATA, ".."),
        (DATA, ".git"),
    ):
        (tmp_path / name).symlink_to(target)
        with pytest.raises(ValueError, match=f"{name}: the link"):
            read_folder(tmp_path)
        (tmp_path / name).unlink()


def test_keys_cannot_escape_the_directory() -> None:
    assert file_names([Item("a/b", b"1")]) == {"a/b": b"1"}
    for key in (
        "../x",
        "a/../../x",
        "/x",
        "a//b",
        "a/./b",
        "..data",
        "a/..x",
        ".git/x",
        "a\0",
        "x" * 256,
    ):
        with pytest.raises(ValueError, match="cannot be a file"):
            file_names([Item(key, b"1")])
    with pytest.raises(ValueError, match="'a' is a file, not a directory"):
        file_names([Item("a", b"1"), Item("a/b", b"1")])


def test_directory_is_replaced_atomically(tmp_path: Path) -> None:
    first = {"db/host": b"one", "name": b"x", "gone/a": b"1"}
    assert write_folder(tmp_path, first)
    assert not write_folder(tmp_path, first)
    before = (tmp_path / DATA).resolve()
    assert values(read_folder(tmp_path)) == first
    (tmp_path / "mine").write_text("stays")
    second = {"db/host": b"two", "db/port": b"2", "new": b""}
    assert write_folder(tmp_path, second)
    assert not before.exists()
    assert {path.name for path in tmp_path.iterdir() if not path.name.startswith("..")} == {
        "db", "new", "mine",
    }  # fmt: skip
    assert (tmp_path / "db" / "port").read_bytes() == b"2"
    with pytest.raises(ValueError, match="mine already exists"):
        write_folder(tmp_path, {"mine": b"", "new": b"other"})
    assert values(read_folder(tmp_path)) == second
    (tmp_path / "new").unlink()  # as after an interrupted write
    assert not write_folder(tmp_path, second)
    assert (tmp_path / "new").read_bytes() == b""


def test_failed_write_leaves_no_partial_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise every retry would use more disk space."""
    assert write_folder(tmp_path, {"a": b"1"})
    before = sorted(tmp_path.iterdir())

    def full(_path: Path, _data: bytes) -> int:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(Path, "write_bytes", full)
    with pytest.raises(OSError, match="No space left"):
        write_folder(tmp_path, {"a": b"2"})
    assert sorted(tmp_path.iterdir()) == before
    assert (tmp_path / "a").read_bytes() == b"1"
