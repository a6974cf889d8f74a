"""The machine's details are parsed and measured correctly."""

from pathlib import Path

import pytest

from benchmarks.facts import parse_mountinfo, probe_fdatasync_ms

MOUNTS = """\
22 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw
30 22 0:25 / /dev/shm rw - tmpfs tmpfs rw
31 22 0:26 / /mnt/two\\040words rw - xfs /dev/vdb rw
"""


@pytest.mark.parametrize(
    ("path", "found"),
    [
        ("/mnt/data", ("ext4", "/dev/vda")),
        ("/dev/shm/x", ("tmpfs", "tmpfs")),
        ("/dev/shmx", ("ext4", "/dev/vda")),
        ("/mnt/two words/x", ("xfs", "/dev/vdb")),
    ],
)
def test_longest_matching_mount_point_wins(path, found):
    assert parse_mountinfo(MOUNTS, path) == found


def test_sync_probe_removes_only_its_file(tmp_path: Path):
    (tmp_path / "fdatasync.probe").touch()
    probe = probe_fdatasync_ms(tmp_path, count=5)
    assert 0 < probe["p50"] <= probe["p99"]
    assert [path.name for path in tmp_path.iterdir()] == ["fdatasync.probe"]
