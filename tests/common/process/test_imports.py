"""The imports at a process's start skip optional packages, which stay usable."""

import subprocess
import sys

SCRIPT = """
import gc, sys
from kvnode.common.process.imports import quick_imports
with quick_imports("rich"):
    import structlog
    assert not gc.isenabled()
assert gc.isenabled() and "rich" not in sys.modules
import rich
with quick_imports("rich"):
    import rich.text
assert sys.modules["rich"] is rich
"""


def test_unused_package_is_hidden_only_inside_the_block() -> None:
    subprocess.run([sys.executable, "-c", SCRIPT], check=True)
