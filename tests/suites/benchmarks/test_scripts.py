"""Every benchmark script still loads. Most never run in CI, so a renamed module would go unnoticed."""

from __future__ import annotations

import importlib
from pathlib import Path

import pytest

FOLDER = Path(__file__).parents[3] / "benchmarks"


@pytest.mark.parametrize("name", sorted(file.stem for file in FOLDER.glob("[a-z]*.py")))
def test_script_can_be_imported(name: str) -> None:
    importlib.import_module(f"benchmarks.{name}")
