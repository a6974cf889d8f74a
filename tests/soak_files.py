"""Finds and runs the files with soak or property tests, for ``make soak`` and ``make release-check``.

This module uses only the standard library, because the release check starts before ``.venv`` exists.
"""

import subprocess
from typing import Final

_PYTEST: Final = ("-m", "pytest", "-q", "-m", "soak or hypothesis", "--hypothesis-profile=whole")


def list_files(python: str) -> list[str]:
    """Return the files in sorted order.

    Raises:
        subprocess.CalledProcessError: A test file cannot be collected, or there are no such tests.
    """
    listing = subprocess.check_output([python, *_PYTEST, "--collect-only"], text=True)
    return sorted({line.partition("::")[0] for line in listing.splitlines() if "::" in line})


def file_command(python: str, file: str, seed: int) -> list[str]:
    """Return the command that runs a file's soak and property tests with a seed."""
    return ["env", f"KVNODE_TEST_SEED={seed}", python, *_PYTEST, file]
