"""``scripts/install.py`` picks the supported Python, or says which version that is."""

import importlib.util
import sys
import tomllib
from pathlib import Path

import pytest
from packaging.specifiers import SpecifierSet

ROOT = Path(__file__).parent.parent


@pytest.fixture
def install():
    spec = importlib.util.spec_from_file_location("install", ROOT / "scripts/install.py")
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def test_every_file_names_the_same_python_version(install):
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    allowed = SpecifierSet(project["requires-python"])
    assert [f"3.{n}" for n in range(30) if f"3.{n}" in allowed] == [install.VERSION]
    for file in ("Dockerfile", ".github/workflows/ci.yaml", ".github/workflows/release-check.yaml"):
        assert f"python:{install.VERSION}-" in (ROOT / file).read_text()


@pytest.mark.parametrize(("code", "is_chosen"), [(0, True), (1, False)])
def test_optimized_build_on_the_path_is_preferred(install, tmp_path, monkeypatch, code, is_chosen):
    other = tmp_path / f"python3.{sys.version_info.minor}"
    other.write_text(f"#!/bin/sh\nexit {code}\n")
    other.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path / 'missing'}:{tmp_path}")
    monkeypatch.setattr(install, "IS_OPTIMIZED", "raise SystemExit(1)")
    assert install.find_optimized_python() == (str(other) if is_chosen else sys.executable)


def test_another_build_of_the_same_python_does_not_reinstall(install, monkeypatch):
    before = install.digest()
    monkeypatch.setattr(sys, "version", f"{sys.version} (optimized)")
    assert install.digest() == before


def program(path: Path, script: str) -> str:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)
    return str(path)


@pytest.fixture
def machine(install, tmp_path, monkeypatch):
    """A checkout that needs Python 3.99, on a machine without programs."""
    monkeypatch.setattr(install, "VERSION", "3.99")
    monkeypatch.setattr(install, "ROOT", tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    monkeypatch.setenv("PYENV_ROOT", str(tmp_path / "pyenv"))
    return tmp_path


def test_best_build_of_a_version_is_chosen(install, machine):
    unoptimized = program(
        machine / "pyenv/versions/3.99.0/bin/python3.99", '[ "$2" = "import ensurepip" ]'
    )
    program(machine / "bin/python3.99", "exit 127")  # a shim
    program(machine / "bin/micromamba", "exit 1")
    assert install.find_python("3.99") == unoptimized
    program(machine / "bin/micromamba", "exit 0")
    assert install.find_python("3.99") == str(machine / ".cache/python-3.99/bin/python3.99")
    optimized = program(machine / "bin/python3.99", "exit 0")
    assert install.find_python("3.99") == optimized


def test_missing_version_is_named(install, machine):
    program(machine / "bin/python3.99", "exit 127")  # a shim
    with pytest.raises(SystemExit, match=r"needs Python 3\.99"):
        install.restart_with_supported_python(machine / "venv")


@pytest.mark.parametrize("is_supported", [True, False])
def test_environment_is_used_only_if_it_has_the_version(
    install, machine, monkeypatch, is_supported
):
    started = []
    monkeypatch.setattr(install.os, "execv", lambda python, _: started.append(python))
    base = program(machine / "bin/python3.99", "exit 0")
    own = program(machine / "venv/bin/python", f"exit {int(not is_supported)}")
    install.restart_with_supported_python(machine / "venv")
    assert started == [own if is_supported else base]
