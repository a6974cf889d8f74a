"""A failed switch to another generation of the state leaves the current one intact."""

import errno
from contextlib import closing
from pathlib import Path
from unittest import mock

import pytest

from kvnode.errors import DiskFailed
from kvnode.server.replication.disk.rocks.generations import RocksEngineFactory


@pytest.mark.parametrize("step", ["create_next", "switch_to_next", "adopt_next"])
def test_io_error_is_a_disk_failure_and_keeps_the_current_state(tmp_path: Path, step: str) -> None:
    factory = RocksEngineFactory(tmp_path / "state")
    with closing(factory.open_current()) as engine:
        engine.write([(b"key", b"old")])
        engine.flush()
        following = factory.create_next()
        if step == "create_next":
            following.close()
        with (
            mock.patch("os.fsync", side_effect=OSError(errno.EIO, "I/O error")),
            pytest.raises(DiskFailed, match="I/O error"),
        ):
            getattr(factory, step)()
        following.close()
    with closing(RocksEngineFactory(tmp_path / "state").open_current()) as engine:
        assert engine.get(b"key") == b"old"
