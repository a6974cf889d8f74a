"""Runs the previous release of kvnode alongside the current one, with the same interpreter."""

import hashlib
import os
import shutil
import tarfile
import tempfile
from functools import cache
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[2]
PREVIOUS: Final = "0.10.0"
"""The release from which a rolling upgrade works."""
_ARCHIVES: Final = ROOT / "tests/suites/upgrades/releases"
_UNPACKED: Final = ROOT / ".cache" / "releases"


def versions() -> list[str]:
    """Return the archived releases, oldest first."""
    found = [line.split()[1] for line in (_ARCHIVES / "SHA256SUMS").read_text().splitlines()]
    names = [name.removeprefix("kvnode-").removesuffix(".tar.xz") for name in found]
    return sorted(names, key=lambda version: [int(part) for part in version.split(".")])


def extract(archive: Path, target: Path) -> None:
    """Unpack an archive from this repository."""
    with tarfile.open(archive) as opened:
        opened.extractall(target)


@cache
def tree(version: str = PREVIOUS) -> Path:
    """Unpack a release if necessary. Return the directory with its ``kvnode`` and ``helm``."""
    archive = _ARCHIVES / f"kvnode-{version}.tar.xz"
    digest = hashlib.sha256(archive.read_bytes()).hexdigest()
    assert f"{digest}  {archive.name}" in (_ARCHIVES / "SHA256SUMS").read_text().splitlines()
    place = _UNPACKED / f"{version}-{digest[:12]}"
    if not place.exists():
        _UNPACKED.mkdir(parents=True, exist_ok=True)
        beside = Path(tempfile.mkdtemp(dir=_UNPACKED))
        extract(archive, beside)
        try:
            beside.rename(place)
        except OSError:  # another test unpacked it first
            shutil.rmtree(beside)
    return place


def environment(version: str = PREVIOUS) -> dict[str, str]:
    """Return the variables that make ``python -m kvnode`` run a release from any directory."""
    return {"PYTHONPATH": str(tree(version)), "PYTHONSAFEPATH": "1"}


def ambient(version: str = PREVIOUS) -> dict[str, str]:
    """Return a complete environment for running a release with ``subprocess``."""
    mine = {name: value for name, value in os.environ.items() if not name.startswith("KVNODE_")}
    return mine | environment(version)
