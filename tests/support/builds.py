"""The builds that a simulated node can run: the working tree and the last release.

The released source is imported under a different package name, so that both builds can run in one
process. They share only the modules in ``SEAMS``: the ports, the errors and the Raft value types. A
node on the released build uses that build's Raft core, log, store, formation and codecs. Commands and
results pass through both builds' codecs as bytes, as they do between real nodes.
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
from kvnode.scheduling.steps import finish
from kvnode.store.commands.base import Command
from kvnode.store.results import Result
from tests.support.network import over_the_wire
from tests.upgrades.released import tree

RELEASED = "kvnode_released"
SEAMS = ("errors", "ports", "raft.types", "raft.messages")
"""Modules that both builds share. Changes to them must be backward compatible."""

_IMPORT = re.compile(rb"^(\s*(?:from|import) )kvnode\b", re.MULTILINE)

_RENAMED = {
    "founding_ruled_out": "no_bootstrap_reason",
    "expect": "bootstrap_expect",
    "grave_age_s": "tombstone_age_s",
    "grave_interval_s": "tombstone_interval_s",
    "once_age_s": "idempotency_window_s",
}
"""Maps replica settings of the released build to their current names."""


class Build:
    """Gives access to the modules of one build."""

    def __init__(self, package: str) -> None:
        self.package = package
        self.is_current = package == "kvnode"

    def module(self, name: str) -> ModuleType:
        """Import a module by its name within the package, such as ``disk.journal``."""
        return import_module(f"{self.package}.{name}")

    @property
    def replica(self) -> type[Replica]:
        """The build's replica class, adapted to the current interface."""
        return Replica if self.is_current else _released_replica()

    def settings(self, settings: ReplicaSettings) -> Any:
        """Convert replica settings to this build's class and field names."""
        if self.is_current:
            return settings
        kind = self.module("replica.settings").ReplicaSettings
        names = {field.name: _RENAMED.get(field.name, field.name) for field in fields(kind)}
        return kind(**{old: getattr(settings, name) for old, name in names.items()})


class _Loader(SourceFileLoader):
    """Rewrites ``kvnode`` imports to the alias of the released package."""

    def get_code(self, fullname: str) -> Any:
        path = self.get_filename(fullname)
        source = _IMPORT.sub(rb"\1" + RELEASED.encode(), self.get_data(path))
        # ``Membership`` is shared between the versions, and this method has a new name.
        return self.source_to_code(source.replace(b".keeping_out(", b".with_ban("), path)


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
    """Return the released build, installing its import hook on first use."""
    sys.meta_path.insert(0, _Finder())
    for name in SEAMS:
        sys.modules[f"{RELEASED}.{name}"] = import_module(f"kvnode.{name}")
    return Build(RELEASED)


@cache
def _released_replica() -> type[Any]:
    """Return the released replica class, adapted to current commands and results."""
    build = released()
    old_codec, old_facade = build.module("replica.codec"), build.module("replica.facade")
    old: type[Any] = build.module("replica.replica").Replica
    old_store: type[Any] = build.module("store.store").Store
    # Workloads use these under their current names.
    old_store.idempotency_key_count = old_store.once_count
    old_store.catalog = old_store.registry

    class ReleasedReplica(old):  # type: ignore[misc]  # the base is only known at run time
        """Accepts commands of both builds, because the released code also calls these methods."""

        @property
        def pending(self) -> Any:
            """The pending requests, under their current attribute name."""
            return self.desk

        @property
        def key_timers(self) -> Any:
            """The key expiry timers, under their current attribute name."""
            return self.upkeep.expiry.timers

        def write(self, command: Command, done: Done[Result]) -> None:
            if not type(command).__module__.startswith("kvnode."):
                super().write(command, done)
                return

            def on_response(result: Any, error: Any) -> None:
                if result is not None:
                    result = finish(
                        codec.decoding_result(over_the_wire(old_codec.encode_result(result)))
                    )
                done(result, error)

            super().write(old_codec.decode(codec.encode(command)), on_response)

        def read(self, consistency: Consistency, done: Done[ReadView]) -> None:
            super().read(old_facade.Consistency(consistency.value), done)

        def read_now(self, _consistency: Consistency) -> None:
            return None

    return ReleasedReplica
