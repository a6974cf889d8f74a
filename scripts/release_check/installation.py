"""Install the current commit outside the checkout, as a user would, and run a node from it.

Without arguments, check the compiled kvnode on PATH instead, such as that of a release's wheel or image.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import urllib.request
from pathlib import Path
from typing import Final
from urllib.parse import quote

from scripts.install import ROOT
from tests.support.ports import free_ports

SOURCES: Final = ("git-url", "wheel", "compiled-wheel")


def install(source: str, folder: Path) -> Path:
    """Create an environment in a folder, and return its ``kvnode`` command."""
    commit = run(ROOT, "git", "rev-parse", "HEAD").strip()
    url = f"git+file://localhost{quote(str(ROOT))}@{commit}"
    run(folder, sys.executable, "-m", "venv", "venv")
    pip = folder / "venv/bin/pip"
    if source != "git-url":
        hooks = f"HATCH_BUILD_HOOKS_ENABLE={str(source == 'compiled-wheel').lower()}"
        # pip caches the wheel of a commit, whether or not it was compiled.
        run(folder, "env", hooks, pip, "wheel", "--no-deps", "--no-cache-dir", url)
        (wheel,) = folder.glob("*.whl")
        url = wheel.as_uri()
    run(folder, pip, "install", "--quiet", f"kvnode[s3] @ {url}")
    return folder / "venv/bin/kvnode"


def try_node(kvnode: str | Path, folder: Path) -> None:
    """Start a node, write and read a key, save a snapshot, and load the web UI."""
    http_port, peer_port = free_ports(2)
    ports = (f"--http-port={http_port}", f"--peer-port={peer_port}", "--dns-port=-1")
    address = f"--http-addr=127.0.0.1:{http_port}"
    try:
        run(folder, kvnode, "dev", "--detach", "--nodes=1", *ports)
        run(folder, kvnode, "kv", "put", address, "greeting", "hello")
        assert run(folder, kvnode, "kv", "get", address, "greeting").strip() == "hello"
        run(folder, kvnode, "snapshot", "save", address, "backup.snap")
        for path in ("ui/", "ui/app.js"):
            urllib.request.urlopen(f"http://127.0.0.1:{http_port}/{path}", timeout=60).close()
    finally:
        run(folder, kvnode, "dev", "stop")


def run(folder: Path, *command: str | Path) -> str:
    """Run a command in a folder and return its output, or exit if it fails."""
    # With PYTHONPATH, the checkout's modules could replace the installed ones.
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    done = subprocess.run(
        command, cwd=folder, env=environment, stdout=subprocess.PIPE, text=True, check=False
    )
    if done.returncode:
        sys.exit(f"{done.stdout}failed: {' '.join(map(str, command))}")
    return done.stdout


def main() -> None:
    """Exit with an error unless the installation works."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("source", nargs="?", choices=SOURCES)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        kvnode = install(options.source, folder) if options.source else "kvnode"
        build = json.loads(run(folder, kvnode, "version", "--output=json"))
        assert build["compiled"] == (options.source in (None, "compiled-wheel")), build
        try_node(kvnode, folder)
    sys.stdout.write(f"works: {build}\n")


if __name__ == "__main__":
    main()
