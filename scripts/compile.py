"""Build kvnode as for a release, with its hot modules compiled, and install it into a directory.

Usage: python scripts/compile.py [--quick] FOLDER

To use the build, set ``PYTHONPATH=FOLDER`` and ``PYTHONSAFEPATH=1``. ``--quick`` compiles the same C code
without optimizations, which takes half the time and suits tests, but not benchmarks.
"""

import os
import re
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path
from tempfile import TemporaryDirectory

ROOT = Path(__file__).resolve().parent.parent


def main(folder: Path, *, quick: bool) -> None:
    """Build kvnode into ``folder``, replacing an earlier build."""
    names = {path.name for path in folder.glob("*")}
    others = {name for name in names - {"bin"} if not re.match(r"kvnode\b|.*__mypyc\.", name)}
    if others or (names and not any(folder.glob("kvnode-*.dist-info"))):
        sys.exit(f"{folder} contains other files than an earlier build; choose an empty directory")
    shutil.rmtree(folder, ignore_errors=True)
    with TemporaryDirectory() as copy:
        run("hatchling", "build", "--target", "sdist", "--directory", copy)
        (source,) = Path(copy).glob("*.tar.gz")
        if quick:
            source = without_optimizations(source)
        options = ["--no-deps", "--no-index", "--no-build-isolation", "--target", str(folder)]
        run("pip", "install", "--quiet", *options, str(source))


def without_optimizations(archive: Path) -> Path:
    """Unpack a source distribution, make it compile with ``-O0``, and return its directory."""
    with tarfile.open(archive) as opened:
        opened.extractall(archive.parent)
    (settings,) = archive.parent.glob("*/pyproject.toml")
    settings.write_text(re.sub(r'opt_level = "\d"', 'opt_level = "0"', settings.read_text()))
    return settings.parent


def run(module: str, *words: str) -> None:
    """Run a Python module with the mypyc build hook enabled, and exit if it fails."""
    environment = os.environ | {"HATCH_BUILD_HOOKS_ENABLE": "true"}
    command = [sys.executable, "-m", module, *words]
    if subprocess.run(command, check=False, cwd=ROOT, env=environment).returncode:
        sys.exit(f"failed: {' '.join(command)}")


if __name__ == "__main__":
    main(Path(sys.argv[-1]).absolute(), quick="--quick" in sys.argv)
