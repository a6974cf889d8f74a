"""The builds that a simulated node can run: the working tree and the previous release.

The release is imported under its own package name, so that both builds can run in one
process. They share only the modules in ``SEAMS``: the ports, the errors and the Raft value types. A
node on the released build uses that build's Raft core, log, store, formation and codecs. Commands and
results pass through both builds' codecs as bytes, as they do between real nodes.
"""

import re
import sys
from collections.abc import Callable, Sequence
from dataclasses import fields
from functools import cache
from importlib import import_module
from importlib.abc import MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import spec_from_file_location
from types import ModuleType
from typing import Any

from kvnode import __version__
from kvnode.common.scheduling.steps import finish
from kvnode.server.core.feature_levels import LEVEL, LEVEL_FLOOR
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.results import Result
from kvnode.server.replication.ports import Done
from kvnode.server.replication.replica import codec
from kvnode.server.replication.replica.replica import Replica
from kvnode.server.replication.replica.settings import ReplicaSettings
from tests.support.network import over_the_wire
from tests.support.released import PREVIOUS, tree

SEAMS = ("errors", "ports", "raft.types", "raft.messages")
"""Modules that both builds share. Changes to them must be backward compatible."""

_GROUPS = {
    "errors": "",
    "raft": "server.core.",
    **dict.fromkeys(("disk", "ports", "replica", "space", "transport"), "server.replication."),
}
"""The places of the packages below ``kvnode``."""
_IMPORT = re.compile(rb"^(\s*(?:from|import) )kvnode\b", re.MULTILINE)


class Build:
    """Gives access to the modules of one build."""

    def __init__(self, package: str, version: str, level: int) -> None:
        self.version = version
        self.level = level
        self.package = package
        self.is_current = package == "kvnode"

    def module(self, name: str) -> ModuleType:
        """Import a module by its name from its package on, such as ``disk.journal``."""
        return import_module(self.full_name(name))

    def full_name(self, name: str) -> str:
        """Return the name under which ``module`` imports a module."""
        return f"{self.package}.{_GROUPS[name.partition('.')[0]]}{name}"

    @property
    def replica(self) -> Callable[..., Replica]:
        """The constructor of the build's replicas, adapted to the current interface."""
        return Replica if self.is_current else _released_replica(self)

    def settings(self, settings: ReplicaSettings) -> Any:
        """Convert replica settings to this build's class."""
        if self.is_current:
            return settings
        kind = self.module("replica.settings").ReplicaSettings
        return kind(**{field.name: getattr(settings, field.name) for field in fields(kind)})


class _Loader(SourceFileLoader):
    """Rewrites ``kvnode`` imports to the alias of the released package."""

    def get_code(self, fullname: str) -> Any:
        path = self.get_filename(fullname)
        source = _IMPORT.sub(rb"\1" + fullname.partition(".")[0].encode(), self.get_data(path))
        return self.source_to_code(source, path)


class _Finder(MetaPathFinder):
    def __init__(self, build: Build) -> None:
        self._build = build

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if fullname.partition(".")[0] != self._build.package:
            return None
        if path is None:
            folder = tree() / "kvnode"
            return spec_from_file_location(
                fullname,
                folder / "__init__.py",
                loader=_Loader(fullname, str(folder / "__init__.py")),
                submodule_search_locations=[str(folder)],
            )
        spec = PathFinder.find_spec(fullname, path)
        if spec is not None and isinstance(spec.loader, SourceFileLoader):
            spec.loader = _Loader(fullname, spec.loader.path)
        return spec


CURRENT = Build("kvnode", __version__, LEVEL)
PREVIOUS_BUILD = Build("kvnode_previous", PREVIOUS, LEVEL_FLOOR)
sys.meta_path.insert(0, _Finder(PREVIOUS_BUILD))
for _name in SEAMS:
    sys.modules[PREVIOUS_BUILD.full_name(_name)] = CURRENT.module(_name)


@cache
def _released_replica(build: Build) -> Callable[..., Replica]:
    """Return a constructor of released replicas, adapted to current commands and results."""
    old_codec, old_facade = build.module("replica.codec"), build.module("replica.facade")
    old: type[Any] = build.module("replica.replica").Replica

    def create(**ports: Any) -> Replica:
        replica = old(**ports)
        old_write, old_read, old_read_now = replica.write, replica.read, replica.read_now

        def write(command: Command, done: Done[Result]) -> None:
            def on_response(result: Any, error: Any) -> None:
                if result is not None:
                    result = finish(
                        codec.decoding_result(over_the_wire(old_codec.encode_result(result)))
                    )
                done(result, error)

            if type(command).__module__.startswith("kvnode."):
                old_write(old_codec.decode(codec.encode(command)), on_response)
            else:  # The released code also calls this method.
                old_write(command, done)

        replica.write = write
        replica.read = lambda mode, done: old_read(old_facade.Consistency(mode.value), done)
        replica.read_now = lambda mode: old_read_now(old_facade.Consistency(mode.value))
        return replica

    return create
