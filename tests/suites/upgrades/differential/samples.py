"""A pytest plugin that records the files that the current tests import or load as settings.

A sample that is added to those tests thus becomes a case of the differential test.
"""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import pytest

import kvnode.config
import kvnode.config.hcl
import kvnode.formats
from kvnode.formats.options import ReadOptions

_BYTES_MAX: Final = 20_000
"""Larger samples test input limits, and a release without those limits may take minutes to read them."""
_NAME_MAX: Final = 150
_samples: Final[dict[str, dict[str, Any]]] = {}
_read, _load, _parse_hcl = kvnode.formats.read, kvnode.config.load, kvnode.config.hcl.parse_hcl
_test_folder: Final[list[Path]] = []


def pytest_configure() -> None:
    kvnode.formats.read = _record_import
    kvnode.config.load = _record_settings
    kvnode.config.hcl.parse_hcl = _record_hcl


def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    """Omit generated samples, which change with the seed and the version of Hypothesis."""
    items[:] = [item for item in items if not hasattr(item.obj, "hypothesis")]


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_call(item: pytest.Function) -> None:
    _test_folder[:] = [item.funcargs["tmp_path"]] if "tmp_path" in item.funcargs else []


def pytest_sessionfinish() -> None:
    Path(os.environ["SAMPLES_FILE"]).write_text(json.dumps(_samples))


def _record(
    command: str, argv: Sequence[str], files: Mapping[str, bytes], variables: Mapping[str, str]
) -> None:
    words = [command, *(f"{name}={value}" for name, value in variables.items()), *argv]
    name = " ".join(
        [ascii(word)[1:-1] for word in words] + [repr(each)[2:-1] for each in files.values()]
    )
    if len(name) > _BYTES_MAX:
        return
    if len(name) > _NAME_MAX:
        name = f"{name[:_NAME_MAX]}... {hashlib.sha256(name.encode()).hexdigest()[:6]}"
    _samples[name] = {
        "command": command,
        "argv": argv,
        "variables": variables,
        "files": {path: content.hex() for path, content in files.items()},
    }


def _record_import(
    content: bytes, name: str = "", form: Any = None, options: ReadOptions | None = None
) -> Any:
    options = options or ReadOptions()
    file = Path(name).name or "unnamed"
    argv = [f"--format={form}", f"@{file}"] if form else [f"@{file}"]
    choices = {
        "document": options.documents,
        "variables": options.variables,
        "ini-dialect": options.ini_dialect,
    }
    flags = [f"--{flag}={value}" for flag, value in choices.items() if value]
    _record("import", argv, {file: content}, {})
    _record("import", flags + argv, {file: content}, {})
    return _read(content, name, form, options)


def _record_settings(
    argv: Sequence[str], environ: Mapping[str, str], *invocation: Any, **options: Any
) -> Any:
    if invocation:  # the releases load settings in only one way
        return _load(argv, environ, *invocation, **options)
    folder = str(_test_folder[0]) if _test_folder else "."

    def relative(text: str) -> str:
        return text.replace(folder, ".")

    variables = {
        name: relative(value)
        for name, value in environ.items()
        if "KVNODE_" in name.upper() or name.startswith("CONSUL_")
    }
    words = [relative(word) for word in argv if word != "--data-dir=/d"]
    arguments = [word.rpartition("=")[2] for word in (*words, *variables.values())]
    named = {Path(folder, part) for word in arguments for part in word.split(",") if part}
    files = {
        relative(str(path)): path.read_bytes().replace(folder.encode(), b".")
        for root in _test_folder
        for path in sorted(root.rglob("*"))
        if named & {path, path.parent} and path.is_file() and path.stat().st_mode & 0o400
    }
    _record("settings", words, files, variables)
    return _load(argv, environ, **options)


def _record_hcl(text: str) -> Any:
    _record("settings", ["--config-file=a.hcl"], {"a.hcl": text.encode()}, {})
    return _parse_hcl(text)
