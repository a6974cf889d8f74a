"""The temporary map behaves like a sorted dict, in limited memory and disk space."""

import os
import random
import tempfile
from contextlib import closing
from pathlib import Path
from typing import IO

import pytest

from kvnode.server.replication.disk import paged_map
from kvnode.server.replication.disk.paged_map import PagedMap


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> IO[bytes]:
    """Give the map a file that the test can inspect. The map closes it."""
    opened = (tmp_path / "pages").open("w+b", buffering=0)
    monkeypatch.setattr(tempfile, "TemporaryFile", lambda **_: opened)
    monkeypatch.setattr(paged_map, "CACHE_BYTES", 100_000)
    return opened


@pytest.mark.parametrize("seed", range(3))
def test_random_operations_match_a_dict(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(paged_map, "PAGE_BYTES", 500)
    monkeypatch.setattr(paged_map, "CACHE_BYTES", 2000 * seed)
    rng, expected = random.Random(seed), {}
    with closing(PagedMap()) as rows:
        for _ in range(1500):
            key, other = b"%d" % rng.randrange(300), b"%d" % rng.randrange(300)
            value = rng.choice([None, b"", rng.randbytes(20), rng.randbytes(rng.randrange(9000))])
            rows.put(key, value)
            expected[key] = value
            assert rows.get(other) == expected.get(other)
        live = sorted((key, value) for key, value in expected.items() if value is not None)
        assert list(rows.scan(b"12", b"7")) == [row for row in live if b"12" <= row[0] < b"7"]
        seen = []
        for key, value in rows.scan(b"", b"\xff"):
            seen.append((key, value))
            rows.put(key, bytes(700))  # splits the page that is being scanned
        assert seen == live


def test_file_space_is_reused(file: IO[bytes]) -> None:
    rng = random.Random(0)
    with closing(PagedMap()) as rows:
        for _ in range(5000):
            rows.put(b"%d" % rng.randrange(1000), rng.randbytes(rng.randrange(2000)))
        assert 500_000 < os.fstat(file.fileno()).st_size < 2_000_000, "the rows have 1 MB"


def test_corrupt_page_is_detected(file: IO[bytes]) -> None:
    with closing(PagedMap()) as rows:
        for number in range(10):
            rows.put(b"%d" % number, bytes(50_000))
        os.pwrite(file.fileno(), b"\1", 1000)
        with pytest.raises(OSError, match="checksum"):
            list(rows.scan(b"", b"\xff"))


def test_file_has_no_name(tmp_path: Path) -> None:
    with closing(PagedMap(str(tmp_path))) as rows:
        for number in range(10):
            rows.put(b"%d" % number, bytes(paged_map.CACHE_BYTES // 2))
        assert not list(tmp_path.iterdir())
