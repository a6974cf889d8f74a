"""Shortens the imports at the start of a process, which take most of its startup time."""

import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def quick_imports(*unused: str) -> Iterator[None]:
    """Import without the garbage collector, and without the optional packages in ``unused``.

    Imports create long-lived objects and almost no garbage, so later collections skip those objects too.
    A library that imports an unused package only if it is installed finds it missing. After the block,
    the package can be imported as usual.
    """
    hidden = [name for name in unused if name not in sys.modules]
    was_enabled = gc.isenabled()
    gc.disable()
    for name in hidden:
        sys.modules[name] = None  # type: ignore[assignment]  # documented to raise ModuleNotFoundError
    try:
        yield
    finally:
        for name in hidden:
            del sys.modules[name]
        gc.freeze()
        if was_enabled:
            gc.enable()
