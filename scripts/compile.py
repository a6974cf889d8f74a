"""Build kvnode as for a release, with its hot modules compiled, and install it into a directory.

Usage: python scripts/compile.py [--quick | --check] FOLDER

To use the build, set ``PYTHONPATH=FOLDER`` and ``PYTHONSAFEPATH=1``. ``--quick`` compiles the same C code
without optimizations, which takes half the time and suits tests, but not benchmarks.
``--check`` only tests for an optimized build of the present source and Python, and exits with 1 otherwise.
"""

import hashlib
import os
import re
import shutil
import subprocess
import sys
import tarfile
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path
from tempfile import TemporaryDirectory

ROOT = Path(__file__).resolve().parent.parent
_STAMP = "kvnode-source.sha256"
"""The file with the ``source_digest`` of a finished, optimized build."""


def main(folder: Path, *, quick: bool) -> None:
    """Build kvnode into ``folder``, replacing an earlier build."""
    names = {path.name for path in folder.glob("*")}
    others = {name for name in names - {"bin"} if not re.match(r"kvnode\b|.*__mypyc\.", name)}
    if others or (names and not any(folder.glob("kvnode-*.dist-info"))):
        sys.exit(f"{folder} contains other files than an earlier build; choose an empty directory")
    with TemporaryDirectory() as copy:
        digest = source_digest()
        run("hatchling", "build", "--target", "sdist", "--directory", copy)
        if source_digest() != digest:
            sys.exit("the source changed while it was being copied; repeat the command")
        (source,) = Path(copy).glob("*.tar.gz")
        if quick:
            source = without_optimizations(source)
        built = Path(copy, "built")
        options = ["--no-deps", "--no-index", "--no-build-isolation", "--target", str(built)]
        run("pip", "install", "--quiet", *options, str(source))
        # Only now, because running nodes may still import modules from the earlier build.
        shutil.rmtree(folder, ignore_errors=True)
        shutil.move(built, folder)
    if not quick:
        record_source(folder, digest)


def source_digest() -> str:
    """Return a hash of this Python's version and of the files that a build is made from."""
    digest = hashlib.sha256(f"{sys.version} {EXTENSION_SUFFIXES}".encode())
    package = (path for path in (ROOT / "kvnode").rglob("*") if "__pycache__" not in path.parts)
    for path in (ROOT / "pyproject.toml", ROOT / "hatch_build.py", *sorted(package)):
        if path.is_file():
            digest.update(bytes(path.relative_to(ROOT)) + b"\0")
            digest.update(hashlib.sha256(path.read_bytes()).digest())
    return digest.hexdigest()


def record_source(folder: Path, digest: str) -> None:
    """Mark the build in ``folder`` as finished, and made from the source with this digest."""
    (folder / _STAMP).write_text(digest)


def is_current(folder: Path) -> bool:
    """Whether ``folder`` has a finished, optimized build of the present source for this Python."""
    try:
        return (folder / _STAMP).read_text() == source_digest()
    except FileNotFoundError:
        return False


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
    target = Path(sys.argv[-1]).absolute()
    if "--check" in sys.argv:
        sys.exit(not is_current(target))
    main(target, quick="--quick" in sys.argv)
