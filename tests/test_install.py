"""``scripts/install.py`` picks a supported Python, or says which versions are supported."""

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


def test_supported_versions_match_the_package_metadata(install):
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    allowed = SpecifierSet(project["requires-python"])
    assert sorted(install.SUPPORTED) == [(3, n) for n in range(30) if f"3.{n}" in allowed]


def test_interpreter_that_does_not_run_is_skipped(install, tmp_path, monkeypatch):
    shim = tmp_path / "python3.14"
    shim.write_text("#!/bin/sh\nexit 127\n")
    shim.chmod(0o755)
    (tmp_path / "python3.11").symlink_to(sys.executable)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert install.find_supported_python() == str(tmp_path / "python3.11")


def test_error_names_the_supported_range(install, tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(SystemExit, match=r"needs Python 3\.11 to 3\.14"):
        install.find_supported_python()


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
    """A checkout whose image runs Python 3.99, on a machine without programs."""
    (tmp_path / "Dockerfile").write_text("ARG BASE_IMAGE=docker.io/library/python:3.99-slim\n")
    monkeypatch.setattr(install, "ROOT", tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    monkeypatch.setenv("PYENV_ROOT", str(tmp_path / "pyenv"))
    return tmp_path


def test_image_version_is_supported_and_tested_by_the_workflow(install):
    version = install.image_version()
    assert tuple(map(int, version.split("."))) in install.SUPPORTED
    assert f'"{version}"' in (ROOT / ".github/workflows/ci.yaml").read_text()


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


def test_unavailable_image_version_is_reported(install, machine, capsys):
    program(machine / "venv/pyvenv.cfg", "")
    install.use_python(install.image_version(), machine / "venv", "The image runs")
    assert "The image runs Python 3.99, which is unavailable" in capsys.readouterr().err
    assert (machine / "venv").exists()


@pytest.mark.parametrize(("version", "is_kept"), [("3.99", True), ("3.11", False)])
def test_only_an_environment_of_another_version_is_replaced(
    install, machine, monkeypatch, version, is_kept
):
    started = []
    monkeypatch.setattr(install.os, "execv", lambda python, _: started.append(python))
    base = program(machine / "bin/python3.99", "exit 0")
    own = program(machine / f"venv/bin/python{version}", "exit 0")
    (machine / "venv/pyvenv.cfg").touch()
    install.use_python(install.image_version(), machine / "venv", "The image runs")
    assert started == [own if is_kept else base]
    assert (machine / "venv").exists() == is_kept
