"""In these tests, ``3a`` stands for source a's archive of day 3, and ``3`` for an anonymous one."""

from datetime import UTC, datetime

import pytest

from kvnode.cli.archives.archive_folder import Archive, ArchiveFolder


def archive(short: str) -> Archive:
    return Archive(f"2020010{short[0]}T000000Z", short[1:])


def folder(content: str) -> ArchiveFolder:
    return ArchiveFolder({archive(short).name: 100 for short in content.split()} | {"notes.txt": 1})


@pytest.mark.parametrize(
    ("content", "source", "expected"),
    [
        ("1 2", "", "2"),
        ("1a 2a", "", "2a"),
        ("1 2a 3a 3", "", "3a"),
        ("1a 2b", "a", "1a"),
        ("1kv.a 2kv-b.a", "kv", "1kv.a"),
        ("1kv 2kv.a", "kv", "1kv"),
        ("1a 2 3a", "a", "3a"),
        ("1a 2b 2", "a", "1a"),
    ],
)
def test_newest_archive_of_one_cluster_is_selected(
    content: str, source: str, expected: str
) -> None:
    assert folder(content).newest(source) == archive(expected)


@pytest.mark.parametrize(
    ("content", "source", "message"),
    [
        ("", "", "no archive found"),
        ("1a 2b", "", "several clusters: a, b;"),
        ("1kv.a 2kv.b", "kv", "several clusters: kv.a, kv.b;"),
        ("1 2a", "b", "no archive of b found; sources: a"),
        ("1a 2", "", "may be from another cluster"),
        ("1a 2", "a", "may be from another cluster"),
        ("1a 2 3a", "", "an unnamed cluster"),
    ],
)
def test_doubtful_selection_is_rejected(content: str, source: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        folder(content).newest(source)


@pytest.mark.parametrize(
    ("content", "expired"),
    [
        ("1a 2b 3b 4a", "1a"),
        ("1a 2 3", "2"),
        ("1 2 3a", ""),
        ("1 2a 3a", "1 2a"),
        ("1 2b 3a 4a", "3a"),
        ("1 2a 3 4a", "2a"),
    ],
)
def test_retention_spares_archives_that_may_be_another_clusters(content: str, expired: str) -> None:
    saved = archive(content.split()[-1])
    expected = [archive(short) for short in expired.split()]
    assert folder(content).expired(saved, keep=1, days=0) == expected
    assert folder(content).expired(saved, keep=0, days=1) == expected


def test_anonymous_archive_of_the_same_second_is_a_copy_only_if_its_size_is_equal() -> None:
    saved = archive("2a")
    for size, copies in ((100, [archive("1")]), (101, [])):
        sizes = {archive("1a").name: 100, archive("1").name: size, saved.name: 100}
        assert ArchiveFolder(sizes).replaced_copies(saved) == copies


def test_archive_must_also_be_old_by_the_clock_of_the_object_store() -> None:
    old, recent, saved = (Archive(f"202001{day}T000000Z") for day in (10, 19, 20))
    sizes = {archive.name: 1 for archive in (old, recent, saved)}
    listing = ArchiveFolder(sizes, datetime(2020, 1, 20, tzinfo=UTC))
    assert listing.expired(saved, keep=0, days=2) == [old]
