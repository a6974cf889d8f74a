"""The complete command tables. Importing every module of this package fills those of ``base``."""

from importlib import import_module
from pkgutil import iter_modules

from kvnode.server.core.store import commands
from kvnode.server.core.store.commands.base import DECLARATIONS, HANDLERS

for _module in iter_modules(commands.__path__, f"{commands.__name__}."):
    import_module(_module.name)

KINDS = {declaration.number: kind for kind, declaration in DECLARATIONS.items()}

__all__ = ["DECLARATIONS", "HANDLERS", "KINDS"]
