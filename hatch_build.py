"""Compiles the modules that ``pyproject.toml`` lists with mypyc, in a temporary copy of the source.

In a checkout, the extension modules would shadow the sources of every later commit. The C compiler runs
once per CPU; set ``PYTHON_CPU_COUNT`` to use fewer.
"""

import contextlib
import importlib.util
import json
import os
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from pathspec import GitIgnoreSpec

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
        patterns = [*self.config["include"], *(f"!{each}" for each in self.config["exclude"])]
        sources = sorted(str(path.relative_to(copy)) for path in copy.rglob("*.py"))
        arguments = [
            *self.config["mypy-args"],
            *GitIgnoreSpec.from_lines(patterns).match_files(sources),
        ]
        command = [sys.executable, __file__, json.dumps(self.config["options"]), *arguments]
        if subprocess.run(command, cwd=copy, check=False).returncode:
            raise RuntimeError("mypyc or the C compiler failed; see the output above")
        build_data.update(infer_tag=True, pure_python=False)
        for module in sorted((copy / "lib").rglob("*.so")):
            build_data["force_include"][str(module)] = str(module.relative_to(copy / "lib"))

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        """Delete the copy, now that the wheel is written. After a failure, the interpreter's exit does."""
        if version != "editable":
            self._directory.cleanup()


def compile_modules(options: dict[str, Any], arguments: list[str]) -> None:
    """Compile modules of the current directory into ``lib``. The arguments are those of mypy."""
    from mypyc.build import mypycify
    from setuptools import setup
    from setuptools.command.build_ext import build_ext

    class ParallelBuild(build_ext):
        """Setuptools builds extensions in parallel, but one extension has nearly all the C files."""

        def build_extensions(self) -> None:
            compile_files = self.compiler.compile

            def compile_in_parallel(sources: list[str], **flags: Any) -> list[str]:
                objects = pool.map(lambda source: compile_files([source], **flags), sources)
                return [name for (name,) in objects]

            self.compiler.compile = compile_in_parallel
            self.parallel = os.process_cpu_count()
            with ThreadPoolExecutor(self.parallel) as pool:
                super().build_extensions()

    setup(
        name="kvnode",
        packages=[],
        ext_modules=mypycify(arguments, **options),
        cmdclass={"build_ext": ParallelBuild},
        script_args=["--quiet", "build_ext", "--build-lib=lib"],
    )


if __name__ == "__main__":
    compile_modules(json.loads(sys.argv[1]), sys.argv[2:])
