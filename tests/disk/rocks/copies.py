"""Copies the files of an open database, as a crash would leave them."""

from __future__ import annotations

import contextlib
import shutil
from pathlib import Path


def copy_open(source: Path, target: Path) -> None:
    """Copy the files of an open engine, whose background threads may delete some of them meanwhile."""

    def copy(file: str, to: str) -> None:
        with contextlib.suppress(FileNotFoundError):
            shutil.copy2(file, to)

    shutil.copytree(source, target, copy_function=copy)
