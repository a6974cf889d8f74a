"""Install from a checkout in which an earlier build left extension modules, as the README describes.

Neither a plain nor a compiled build may change the checkout, or install those modules.
"""

from __future__ import annotations

import json
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path
from typing import Final

from scripts.install import ROOT
from scripts.release_check.installation import run, try_node

_SUFFIX: Final = sysconfig.get_config_var("EXT_SUFFIX")
LEFTOVERS: Final = (
    f"0123456789abcdef0123__mypyc{_SUFFIX}",
    f"kvnode/server/core/raft/log{_SUFFIX}",
    f"kvnode/server/core/raft/types{_SUFFIX}",  # a module that is no longer compiled
)
_LEFTOVER_CONTENT: Final = b"from an earlier build"


def plant_leftovers(checkout: Path) -> None:
    """Add extension modules that fail if they are imported."""
    for name in LEFTOVERS:
        (checkout / name).write_bytes(_LEFTOVER_CONTENT)


def contents(folder: Path) -> dict[Path, bytes | None]:
    """Return the content of each file below a folder, and None for each directory."""
    return {path: path.read_bytes() if path.is_file() else None for path in folder.rglob("*")}


def check_install(checkout: Path, folder: Path, *, compiled: bool) -> None:
    """Install kvnode from the checkout into a new environment in ``folder``, and run a node."""
    before = contents(checkout)
    run(folder, sys.executable, "-m", "venv", "venv")
    hooks = f"HATCH_BUILD_HOOKS_ENABLE={str(compiled).lower()}"
    run(checkout, "env", hooks, folder / "venv/bin/pip", "install", "--quiet", ".")
    changes = {path for path, _ in before.items() ^ contents(checkout).items()}
    assert not changes, f"the build changed {sorted(changes)}"
    for module in (folder / "venv").rglob("*.so"):
        assert module.read_bytes() != _LEFTOVER_CONTENT, f"the build installed {module}"
    kvnode = folder / "venv/bin/kvnode"
    assert json.loads(run(folder, kvnode, "version", "--output=json"))["compiled"] == compiled
    try_node(kvnode, folder)


def main() -> None:
    """Exit with an error unless both builds work, and the checkout reports its leftovers."""
    with tempfile.TemporaryDirectory() as name:
        checkout = Path(name, "checkout")
        run(ROOT, "git", "clone", "--quiet", ROOT, checkout)
        plant_leftovers(checkout)
        for compiled in (False, True):
            check_install(checkout, Path(tempfile.mkdtemp(dir=name)), compiled=compiled)
        command = [sys.executable, "-m", "kvnode", "version"]
        done = subprocess.run(command, cwd=checkout, capture_output=True, text=True, check=False)
        assert "To delete them" in done.stderr, done
    sys.stdout.write("works: no build changed the checkout or installed its leftovers\n")


if __name__ == "__main__":
    main()
