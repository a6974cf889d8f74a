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
DEFERRING = """
import sys
from kvnode.common.process.imports import quick_imports
with quick_imports(deferred=["html", "lzma", "textwrap"]):
    import html, lzma, shutil
    from textwrap import dedent
assert not {"html", "lzma"} & set(sys.modules)
assert dedent is sys.modules["textwrap"].dedent
assert html.unescape("&lt;") == "<" and html.escape is sys.modules["html"].escape
assert "xztar" in dict(shutil.get_archive_formats())
"""


def test_rarely_used_module_is_loaded_at_its_first_use() -> None:
    subprocess.run([sys.executable, "-c", DEFERRING], check=True)


def test_unused_package_is_hidden_only_inside_the_block() -> None:
    subprocess.run([sys.executable, "-c", SCRIPT], check=True)
