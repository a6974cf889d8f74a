"""The versions that a simulated machine can run: today's, and the released one from its own source.

The released source is imported a second time, under a name of its own, so that both drivers live in one
process. What lies between a driver and the simulator is shared (``SEAMS``): the ports, the errors, and the
core's values. Everything else of an old life is old: core, log, store, formation, codecs. Commands and
results cross as bytes, through both versions' codecs, as they do between real nodes.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Sequence
from dataclasses import fields
from functools import cache
from importlib import import_module
from importlib.abc import MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import spec_from_file_location
from types import ModuleType
from typing import Any

from kvnode.ports import Done
from kvnode.replica import codec
from kvnode.replica.facade import Consistency, ReadView
from kvnode.replica.replica import Replica
from kvnode.replica.settings import ReplicaSettings
from kvnode.store.commands.base import Command
from kvnode.store.results import Result
from tests.simulation.network import over_the_wire
from tests.upgrades.released import tree

RELEASED = "kvnode_released"
SEAMS = ("errors", "ports", "raft.types", "raft.messages")
"""Modules that both versions share: they may only grow."""

_IMPORT = re.compile(rb"^(\s*(?:from|import) )kvnode\b", re.MULTILINE)

_RENAMED = {
    "expect": "bootstrap_expect",
    "grave_age_s": "tombstone_age_s",
    "grave_interval_s": "tombstone_interval_s",
    "once_age_s": "idempotency_window_s",
}
"""Settings of the released driver that have another name today."""


class Build:
    """One version's modules, by their names below the package."""

    def __init__(self, package: str) -> None:
        self.package = package
        self.is_current = package == "kvnode"

    def module(self, name: str) -> ModuleType:
        """``module("disk.journal")``."""
        return import_module(f"{self.package}.{name}")

    @property
    def replica(self) -> type[Replica]:
        """The driver, as today's callers know it."""
        return Replica if self.is_current else _released_replica()

    def settings(self, settings: ReplicaSettings) -> Any:
        """The driver's settings as this version names them."""
        if self.is_current:
            return settings
        kind = self.module("replica.settings").ReplicaSettings
        names = {field.name: _RENAMED.get(field.name, field.name) for field in fields(kind)}
        return kind(**{old: getattr(settings, name) for old, name in names.items()})


class _Loader(SourceFileLoader):
    """Compiles the source as if the package had another name."""

    def get_code(self, fullname: str) -> Any:
        path = self.get_filename(fullname)
        return self.source_to_code(
            _IMPORT.sub(rb"\1" + RELEASED.encode(), self.get_data(path)), path
        )


class _Finder(MetaPathFinder):
    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if fullname.partition(".")[0] != RELEASED:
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


CURRENT = Build("kvnode")


@cache
def released() -> Build:
    """The released version."""
    sys.meta_path.insert(0, _Finder())
    for name in SEAMS:
        sys.modules[f"{RELEASED}.{name}"] = import_module(f"kvnode.{name}")
    return Build(RELEASED)


@cache
def _released_replica() -> type[Any]:
    """The old driver for callers that hold today's commands and want today's results."""
    build = released()
    old_codec, old_facade = build.module("replica.codec"), build.module("replica.facade")
    old: type[Any] = build.module("replica.replica").Replica
    old_store: type[Any] = build.module("store.store").Store
    old_store.idempotency_key_count = old_store.once_count  # a workload asks for it

    class ReleasedReplica(old):  # type: ignore[misc]  # a class that is made at run time
        """Its own parts call it as well, with their own classes."""

        @property
        def pending(self) -> Any:
            """What is open here, by the name that it has today."""
            return self.desk

        @property
        def key_timers(self) -> Any:
            """What lets keys expire here, by the name that it has today."""
            return self.upkeep.expiry.timers

        def write(self, command: Command, done: Done[Result]) -> None:
            if not type(command).__module__.startswith("kvnode."):
                super().write(command, done)
                return

            def answered(result: Any, error: Any) -> None:
                if result is not None:
                    result = codec.decode_result(over_the_wire(old_codec.encode_result(result)))
                done(result, error)

            super().write(old_codec.decode(codec.encode(command)), answered)

        def read(self, consistency: Consistency, done: Done[ReadView]) -> None:
            super().read(old_facade.Consistency(consistency.value), done)

        def read_now(self, _consistency: Consistency) -> None:
            return None

    return ReleasedReplica
