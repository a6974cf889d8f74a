"""Create a virtual environment with kvnode installed, unless it already matches pyproject.toml.

Usage: python3 scripts/install.py [--lowest] [--prefer-optimized] VENV [EXTRA ...]

``--lowest`` installs the lowest allowed version of each direct dependency. ``--prefer-optimized`` bases a
new environment on an optimized build of Python, if PATH has one. The stamp file ``VENV/.installed.json``
records a digest of the requirements and the installed extras, so a second run returns immediately.

The script uses only the standard library. If it is started with another Python than that of
``.python-version``, it finds that one, or installs it with micromamba, and re-executes itself.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
VERSION = (ROOT / ".python-version").read_text().strip()
OPTIONS = ("--lowest", "--prefer-optimized")
IS_OPTIMIZED = """
import ensurepip, os, sys, sysconfig
has_headers = os.path.exists(os.path.join(sysconfig.get_path("include"), "Python.h"))
has_option = "--enable-optimizations" in sysconfig.get_config_var("CONFIG_ARGS")
is_optimized = has_option or sys.base_prefix == "/usr"  # Debian optimizes without the option
sys.exit(not (has_headers and is_optimized))
"""


def main(venv: Path, extras: list[str], *, lowest: bool, prefer_optimized: bool) -> None:
    """Install kvnode and ``extras`` into ``venv``, unless the stamp file shows that they are up to date."""
    stamp = venv / ".installed.json"
    wanted = digest()
    installed = read_stamp(stamp)
    same = installed.get("digest") == wanted and (venv / "bin" / "kvnode").exists()
    missing = set(extras) - set(installed.get("extras", []))
    if same and not missing:
        return
    have = set(installed.get("extras", [])) if same else set()
    extras = sorted(have | set(extras))
    make_venv(venv, find_optimized_python() if prefer_optimized else sys.executable)
    what = f".[{','.join(extras)}]" if extras else "."
    sys.stderr.write(f"installing {what} into {venv}: this takes a minute\n")
    pip = [str(venv / "bin" / "python"), "-m", "pip", "--disable-pip-version-check"]
    options = [
        "--prefer-binary",
        "--editable",
        what,
    ]  # the newest release may lack a wheel for this machine
    if extras:  # tests import a fraction of these packages, and cache the bytecode of that part
        options.append("--no-compile")
    if lowest:
        (venv / "lowest.txt").write_text("\n".join(lowest_versions()))
        options += ["--constraint", str(venv / "lowest.txt"), "--upgrade"]
        options += ["--upgrade-strategy", "eager"]  # newest compatible indirect dependencies
    run([*pip, "install", "-qq", *options])
    stamp.write_text(json.dumps({"digest": wanted, "extras": extras}))


def find_optimized_python() -> str:
    """Return a build of this Python version with profile-guided optimization, or else this interpreter.

    Distributions optimize their builds, but pyenv by default does not. The build must also be able to
    create environments and to compile extension modules.
    """
    major, minor = sys.version_info[:2]
    for python in (
        sys.executable,
        *(Path(folder, f"python{major}.{minor}") for folder in os.get_exec_path()),
    ):
        if shutil.which(python) and succeeds(str(python), IS_OPTIMIZED):
            return str(python)
    return sys.executable


def find_python(version: str) -> str | None:
    """Return an interpreter of a version, or None if there is none and none can be installed.

    An optimized build on PATH is preferred, then conda-forge's, which is installed into ``.cache``, and
    then any other build on PATH or of pyenv.
    """
    prefix = ROOT / ".cache" / f"python-{version}"
    pyenv = Path(os.environ.get("PYENV_ROOT") or Path.home() / ".pyenv", "versions")
    builds = sorted(pyenv.glob(f"{version}.*/bin")) if os.access(pyenv, os.R_OK) else []
    folders = [*os.get_exec_path(), prefix / "bin", *builds]
    candidates = [str(Path(folder, f"python{version}")) for folder in folders]
    usable = [
        each for each in candidates if shutil.which(each) and succeeds(each, "import ensurepip")
    ]
    for python in usable:
        if succeeds(python, IS_OPTIMIZED):
            return python
    if shutil.which("micromamba"):
        sys.stderr.write(f"installing Python {version} from conda-forge into {prefix}\n")
        command = ["micromamba", "create", "--quiet", "--yes", "--prefix", str(prefix)]
        command += ["--override-channels", "--channel", "conda-forge", f"python={version}"]
        if subprocess.run(command, check=False).returncode == 0:
            return str(prefix / "bin" / f"python{version}")
    return usable[0] if usable else None


def restart_with_supported_python(venv: Path) -> None:
    """Re-execute this script with the project's Python version, or exit if that is unavailable."""
    own = str(venv / "bin" / "python")
    python = own if is_supported(own) else find_python(VERSION)
    if python is None:
        sys.exit(
            f"kvnode needs Python {VERSION}, but {sys.executable} is Python {sys.version.split()[0]}. "
            f"Install python{VERSION} or micromamba, or name one: make PYTHON=/path/to/python"
        )
    os.execv(python, [python, *sys.argv])


def is_supported(python: str) -> bool:
    """Whether an interpreter runs, which a version manager's shim may not, and has the project's version."""
    program = f"import sys; sys.exit(not sys.version.startswith('{VERSION}.'))"
    return bool(shutil.which(python)) and succeeds(python, program)


def succeeds(python: str, program: str) -> bool:
    """Whether an interpreter runs a program without an error."""
    return subprocess.run([python, "-c", program], check=False, capture_output=True).returncode == 0


def digest() -> str:
    """Return a hash of the Python version and of the pyproject.toml sections that affect the
    installation.
    """
    import tomllib  # not at the top: an older Python must get as far as restarting

    document = tomllib.loads((ROOT / "pyproject.toml").read_text())
    declared = {name: document[name] for name in ("build-system", "project")}
    # With .venv/bin on the PATH, this script may run under another build than the first time.
    text = json.dumps([sys.version_info[:2], declared], sort_keys=True)
    return hashlib.sha256(text.encode()).hexdigest()


def lowest_versions() -> list[str]:
    """Return constraints that pin each dependency to its lowest allowed version."""
    import tomllib

    declared = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    found = [re.match(r"([\w.-]+)>=([\w.]+)", requirement) for requirement in declared]
    if not all(found):
        sys.exit("every dependency needs a lower bound, as in name>=1.2")
    return [f"{match[1]}=={match[2]}" for match in found]


def read_stamp(stamp: Path) -> dict:
    """Return the stamp file's content, or an empty dict if it is missing or invalid."""
    try:
        return json.loads(stamp.read_text())
    except (OSError, ValueError):
        return {}


def make_venv(venv: Path, base: str) -> None:
    """Create the environment from ``base``, unless one exists with a supported Python and a working pip."""
    python = venv / "bin" / "python"
    if (
        is_supported(str(python))
        and subprocess.run(
            [str(python), "-m", "pip", "--version"], check=False, capture_output=True
        ).returncode
        == 0
    ):
        return
    if (venv / "pyvenv.cfg").exists():
        shutil.rmtree(venv)
    command = [base, "-m", "venv", str(venv)]
    if subprocess.run(command, check=False).returncode == 0:
        return
    # Debian packages venv support separately.
    if os.geteuid() == 0 and shutil.which("apt-get"):
        version = f"python{sys.version_info[0]}.{sys.version_info[1]}-venv"
        wait = "-oDPkg::Lock::Timeout=600"  # `make test` installs other packages concurrently
        run(["apt-get", wait, "install", "--yes", "--no-install-recommends", version])
        run([*command[:3], "--clear", str(venv)])
        return
    sys.exit("cannot create a virtual environment: install your system's python3-venv package")


def run(command: list[str]) -> None:
    """Run a command in the project root, and exit if it fails."""
    if subprocess.run(command, check=False, cwd=ROOT).returncode:
        sys.exit(f"failed: {' '.join(command)}")


if __name__ == "__main__":
    words = [word for word in sys.argv[1:] if word not in OPTIONS]
    target = (ROOT / words[0]).absolute()
    if not sys.version.startswith(f"{VERSION}."):
        restart_with_supported_python(target)
    main(
        target,
        words[1:],
        lowest="--lowest" in sys.argv,
        prefer_optimized="--prefer-optimized" in sys.argv,
    )
