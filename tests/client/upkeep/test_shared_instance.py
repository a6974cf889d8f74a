"""The lock file of workers that register the same service instance."""

from contextlib import closing
from pathlib import Path

import pytest

from kvnode.client.upkeep.shared_instance import AcknowledgedHeartbeat, SharedInstance


@pytest.mark.parametrize("problem", ["missing directory", "file of another user"])
async def test_worker_without_a_usable_file_warns_and_acts_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, problem: str
) -> None:
    if problem == "missing directory":
        monkeypatch.setattr("tempfile.tempdir", f"{tmp_path}/missing")
    else:
        monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
        monkeypatch.setattr("os.geteuid", lambda: -1)
    with closing(SharedInstance()) as instance:
        await instance.join(["web"])
        instance.record(AcknowledgedHeartbeat("worker", 1.0, "passing", ["n0"]))
        assert instance.latest() is None
        assert instance.leave()
    assert "set TMPDIR" in caplog.text


async def test_workers_share_one_token_that_heartbeats_leave_intact(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    heartbeat = AcknowledgedHeartbeat("worker", 1.0, "passing", ["n0"])
    with closing(SharedInstance()) as first, closing(SharedInstance()) as second:
        await first.join(["web"])
        await second.join(["web"])
        assert not second.token()
        first.create_token()
        first.record(heartbeat)
        second.create_token()
        assert second.token() == first.token() != b""
        assert second.latest() == heartbeat
