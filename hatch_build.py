"""Compiles the modules that ``pyproject.toml`` lists, in a temporary copy of the source.

hatch-mypyc builds in place. In a checkout, its extension modules would shadow the sources of every later
commit, and an interrupted build would leave ``pyproject.toml`` renamed.
"""

import contextlib
import importlib.util
import shutil
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from hatch_mypyc import plugin
from hatchling.builders.hooks.plugin.interface import BuildHookInterface

# Python has cached this file's bytecode in the checkout, where a build by root would leave it undeletable.
with contextlib.suppress(OSError):
    _bytecode = Path(importlib.util.cache_from_source(__file__))
    _bytecode.unlink()
    _bytecode.parent.rmdir()


class CompiledModules(BuildHookInterface):
    """The build hook that ``HATCH_BUILD_HOOKS_ENABLE=true`` turns on."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Compile the modules and add them to the wheel. An editable install runs the sources."""
        if version == "editable":
            return
        self._directory = TemporaryDirectory(prefix="kvnode-build-")
        copy = Path(self._directory.name).resolve()
        leftovers = shutil.ignore_patterns("*.so", "__pycache__")
        shutil.copytree(Path(self.root, "kvnode"), copy / "kvnode", ignore=leftovers)
        shutil.copy(Path(self.root, "pyproject.toml"), copy)
        mypyc = plugin.MypycBuildHook(
            str(copy), self.config, self.build_config, self.metadata, self.directory, "wheel"
        )
        with contextlib.chdir(copy):
            # The plugin's own list of artifacts would select the checkout's files.
            mypyc.initialize(version, {"artifacts": [], "force_include": {}})
        build_data.update(infer_tag=True, pure_python=False)
        for module in sorted(copy.rglob("*.so")):
            build_data["force_include"][str(module)] = str(module.relative_to(copy))

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        """Delete the copy, now that the wheel is written. After a failure, the interpreter's exit does."""
        if version != "editable":
            self._directory.cleanup()
