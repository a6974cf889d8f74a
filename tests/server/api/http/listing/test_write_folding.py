"""The rule by which the log folds repetitive writes."""

from random import Random
from uuid import UUID

import pytest

from kvnode.server.api.http.listing.write_folding import OPEN_SERIES_MAX, WriteFolder
from kvnode.server.api.http.listing.write_summary import WriteFilter, WriteSummary
from kvnode.server.core.store.encoding.history import Stamp
from kvnode.server.core.store.encoding.records import Cause

JOBS = [{"key": f"shop/job-{number}"} for number in range(10)]


def summary(index, time_s, key, author="app", cause=Cause.DELETE, keys=1):
    write = WriteSummary(index)
    write.stamp = Stamp(time_s * 1_000_000, author, "Zoë")
    write.prefix = key.encode()
    write.names = [write.prefix]
    write.causes = {cause}
    write.deleted = keys
    return write


def count_rows(writes, pause_s=1):
    folder = WriteFolder(len(writes), len(writes))
    for index, fields in reversed(list(enumerate(writes))):
        folder.add(summary(index, index * pause_s, **fields))
    rows = []

    def finish():
        rows.extend((yield from folder.finish()))

    list(finish())
    return len(rows)


@pytest.mark.parametrize("name", ["last-run", "jobs/{}", "job-{}", "{}", "jobs/{.hex}/state"])
def test_repeated_key_and_unique_names_fold_into_one_row(name):
    rng = Random(1)
    ids = [UUID(int=rng.getrandbits(128)) for _ in range(200)] + [UUID("a" * 32)]
    assert count_rows([{"key": name.format(each)} for each in ids]) == 1


@pytest.mark.parametrize(
    "difference",
    [
        {"key": "shop/banner"},
        {"key": "shop/db-1"},
        {"author": "zoe"},
        {"cause": Cause.DELETE_TREE},
        {"keys": 6},
    ],
)
def test_different_write_within_a_series_keeps_its_row(difference):
    assert count_rows([*JOBS, JOBS[0] | difference, *JOBS]) == 2


def test_few_or_occasional_writes_are_not_folded():
    assert count_rows(JOBS, pause_s=600) == 1
    assert count_rows(JOBS, pause_s=601) == 10
    assert count_rows(JOBS[:9]) == 9


def test_no_write_is_lost_beyond_the_limit_on_open_series():
    writes = []
    for number in range(OPEN_SERIES_MAX + 10):
        writes += [{"key": "last-run"}, {"key": "a", "author": str(number)}]
    assert count_rows(writes) == OPEN_SERIES_MAX + 11


def test_author_filter_takes_a_whole_name_in_any_case():
    assert WriteFilter("zoë", frozenset()).matches(summary(1, 1, "a"))
    assert not WriteFilter("zo", frozenset()).matches(summary(1, 1, "a"))
