"""Other local users cannot read a node's data."""

import stat
from pathlib import Path

import pytest

from kvnode.server.api.http.bodies import open_spool
from kvnode.server.config import Config
from kvnode.server.replication.disk.data_dir import DataDir
from kvnode.server.replication.disk.rocks.generations import RocksEngineFactory


def test_new_data_in_an_open_directory_is_private(tmp_path: Path) -> None:
    tmp_path.chmod(0o755)
    data = DataDir.open(str(tmp_path), "n")
    data.open_journal()[0].close()
    RocksEngineFactory(Path(data.state_path), Config()).open_current().close()
    open_spool(data.spool_path).close()
    data.close()
    assert [path.name for path in tmp_path.iterdir() if path.stat().st_mode & 0o077] == []


@pytest.mark.parametrize(("before", "after"), [(0o755, 0o700), (0o775, 0o700), (0o2775, 0o2770)])
def test_existing_data_is_restricted(tmp_path: Path, before: int, after: int) -> None:
    DataDir.open(str(tmp_path), "n").close()
    expected = {".": before, "config": before, "state": after, "set-aside-1": after}
    for name in expected:
        (tmp_path / name).mkdir(exist_ok=True)
        (tmp_path / name).chmod(before)
    DataDir.open(str(tmp_path), "n").close()
    assert {name: stat.S_IMODE((tmp_path / name).stat().st_mode) for name in expected} == expected
