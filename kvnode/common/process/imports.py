"""Shortens the imports at the start of a process, which take most of its startup time."""

import gc
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from importlib import import_module
from types import ModuleType
from typing import Any


class _DeferredModule(ModuleType):
    """Stands for a module, and imports it when an attribute is read.

    ``importlib.util.LazyLoader`` would load it at the next ``import`` statement, which reads ``__spec__``.
    """

    def __getattr__(self, name: str) -> Any:
        self.withdraw()
        return getattr(import_module(self.__name__), name)

    def withdraw(self) -> None:
        """Let later imports find the real module."""
        if sys.modules.get(self.__name__) is self:
            sys.modules.pop(self.__name__, None)


@contextmanager
def quick_imports(*unused: str, deferred: Iterable[str] = ()) -> Iterator[None]:
    """Import without the garbage collector, and without the optional packages in ``unused``.

    Imports create long-lived objects and almost no garbage, so later collections skip those objects too.
    A library that imports an unused package only if it is installed finds it missing. After the block,
    the package can be imported as usual.

    The modules in ``deferred`` are loaded at their first use, and each use costs a little more. That suits a
    command, but not a server.
    """
    hidden = [name for name in unused if name not in sys.modules]
    proxies = [_DeferredModule(name) for name in deferred if name not in sys.modules]
    sys.modules.update({module.__name__: module for module in proxies})
    was_enabled = gc.isenabled()
    gc.disable()
    for name in hidden:
        sys.modules[name] = None  # type: ignore[assignment]  # documented to raise ModuleNotFoundError
    try:
        yield
    finally:
        for name in hidden:
            del sys.modules[name]
        for module in proxies:
            module.withdraw()
        gc.freeze()
        if was_enabled:
            gc.enable()
