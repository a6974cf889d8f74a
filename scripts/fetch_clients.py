"""Download Consul, py-consul's test suite, the npm Consul client, an OIDC provider and two client generators
into ``.cache`` for compatibility tests.

Usage: python scripts/fetch_clients.py

The packages are fetched with apt, pip and npm, and change nothing outside ``.cache``. Cached packages
are skipped, so a second run needs no network. A failed download is reported on stderr, and the tests
that need it are skipped. The exit code is 0 in both cases.
"""

import shutil
import subprocess
import sys
import tarfile
import tempfile
from functools import partial
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
CACHE = ROOT / ".cache"
TOOLS = CACHE / "tools"
TIMEOUT_S = 180

PY_CONSUL = "py-consul==1.8.0"
PY_CONSUL_SHA256 = "ed9ab0adb335d33ea84f7622f372411f8e288bb09aee5e7632264d28d285a52c"
PY_CONSUL_TESTS = TOOLS / "py_consul-1.8.0"
"""The unpacked source distribution, because the wheel has no tests."""
NODE_CONSUL = "consul@2.0.1"
NODE_CONSUL_MODULES = TOOLS / "node_consul-2.0.1"
OIDC_PROVIDER = "oidc-provider@9.17.0"
OIDC_PROVIDER_MODULES = TOOLS / "oidc_provider-9.17.0" / "node_modules"
"""ES modules find their dependencies only in a folder of this name."""
GENERATORS = (
    "openapi-generator-cli==7.26.0",
    "openapi-python-client==0.29.1",
    # The clients of OpenAPI Generator import these.
    "pydantic==2.14.4",
    "python-dateutil==4.0.0",
    "urllib3==2.8.1",
    "ruff==0.17.8",  # openapi-python-client formats its output with it
)
GENERATOR_PACKAGES = TOOLS / f"generators-7.26.0-0.29.1-{sys.implementation.cache_tag}"
"""A folder for ``PYTHONPATH``. It has extension modules, so each Python version needs its own."""


def main() -> None:
    """Download the packages that are not cached yet."""
    TOOLS.mkdir(parents=True, exist_ok=True)
    for name, there, fetch in (
        ("consul", CACHE / "consul" / "root", _fetch_consul),
        ("py-consul's tests", PY_CONSUL_TESTS, _fetch_py_consul),
        (
            "npm's consul",
            NODE_CONSUL_MODULES,
            partial(_fetch_npm, NODE_CONSUL, NODE_CONSUL_MODULES),
        ),
        (
            "oidc-provider",
            OIDC_PROVIDER_MODULES,
            partial(_fetch_npm, OIDC_PROVIDER, OIDC_PROVIDER_MODULES),
        ),
        ("the client generators", GENERATOR_PACKAGES, _fetch_generators),
    ):
        if there.exists() or (name == "consul" and shutil.which("consul")):
            continue
        try:
            sys.stderr.write(f"fetching {name}\n")
            fetch()
        except (OSError, subprocess.SubprocessError, ValueError, tarfile.TarError) as error:
            sys.stderr.write(f"could not fetch {name} ({error}); its tests are skipped\n")


def _fetch_consul() -> None:
    _run(["sh", str(ROOT / "benchmarks" / "download.sh"), "consul"])


def _fetch_py_consul() -> None:
    with tempfile.TemporaryDirectory(dir=TOOLS) as folder:
        requirements = Path(folder) / "requirements.txt"
        requirements.write_text(f"{PY_CONSUL} --hash=sha256:{PY_CONSUL_SHA256}\n")
        _run(
            [sys.executable, "-m", "pip", "--disable-pip-version-check", "download", "--quiet",
             "--no-deps", "--require-hashes", "--no-binary=py-consul", "--dest", folder,
             "--requirement", str(requirements)]
        )  # fmt: skip
        (archive,) = Path(folder).glob("*.tar.gz")
        with tarfile.open(archive) as package:
            package.extractall(folder)
        (Path(folder) / PY_CONSUL_TESTS.name).rename(PY_CONSUL_TESTS)


def _fetch_generators() -> None:
    with tempfile.TemporaryDirectory(dir=TOOLS) as folder:
        packages = Path(folder) / "packages"
        _run(
            [sys.executable, "-m", "pip", "--disable-pip-version-check", "install", "--quiet",
             "--only-binary=:all:", "--no-compile", "--target", str(packages), *GENERATORS]
        )  # fmt: skip
        packages.rename(GENERATOR_PACKAGES)


def _fetch_npm(package: str, modules: Path) -> None:
    if shutil.which("npm") is None:
        raise ValueError("npm is not installed")
    with tempfile.TemporaryDirectory(dir=TOOLS) as folder:
        _run(
            ["npm", "install", "--silent", "--ignore-scripts", "--no-audit", "--no-fund", "--prefix", folder,
             package]
        )  # fmt: skip
        if not (Path(folder) / "node_modules" / package.partition("@")[0]).is_dir():
            raise ValueError("npm installed nothing")
        modules.parent.mkdir(exist_ok=True)
        (Path(folder) / "node_modules").rename(modules)


def _run(command: list[str]) -> None:
    done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=TIMEOUT_S)
    if done.returncode:
        last = (done.stderr or done.stdout).strip().splitlines()[-1:]
        raise ValueError(f"{command[0]} failed: {' '.join(last)}")


if __name__ == "__main__":
    main()
