"""``benchmarks/download.sh`` with stand-ins for apt and dpkg."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

SCRIPT = Path(__file__).parents[3] / "benchmarks/download.sh"


@pytest.mark.parametrize("source", ["file:/mirror", "file:/archive"])
def test_consul_comes_from_the_archive_only_if_the_mirror_lacks_it(
    tmp_path: Path, source: str
) -> None:
    folder = tmp_path / "benchmarks"
    folder.mkdir()
    stand_ins = {
        "apt-get": f"grep {source} sources.list && touch consul_1.deb",
        "dpkg": "mkdir -p root/usr/bin; ln -s /bin/echo root/usr/bin/consul",
    }
    for name, script in stand_ins.items():
        (folder / name).write_text(f"#!/bin/sh\n{script}\n")
        (folder / name).chmod(0o755)
    variables = {
        "PATH": f"{folder}:{os.environ['PATH']}",
        "DEBIAN_MIRROR": "file:/mirror",
        "DEBIAN_ARCHIVE": "file:/archive",
    }
    subprocess.run(["sh", shutil.copy(SCRIPT, folder), "consul"], env=variables, check=True)
    assert source in (tmp_path / ".cache/consul/sources.list").read_text()
