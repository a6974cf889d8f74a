"""The ``kvnode-client`` distribution, installed with and without the server."""

import re
import subprocess
import sys
import sysconfig
import tomllib
from importlib.metadata import distribution
from pathlib import Path

import pytest

from tests.support.distributions import needed

pytest.importorskip("hatchling", reason="builds both distributions; `make install-dev` brings it")
ROOT = Path(__file__).parents[2]
CLIENT = ROOT / "packages/client"

PROGRAM = """
import sys, kvnode.client, kvnode.replicated
from kvnode.client import ClientTls, Source, SyncKvnodeClient
ClientTls().context()
with open("a.toml", "w") as file:
    file.write("a = 1")
assert Source.from_files("a.toml").pairs["a"].text == "1"
with SyncKvnodeClient(sys.argv[1]) as kv, kv.lock("client-only"):
    kv.put("from", "client")
    print(kv.get("from").value.decode(), kvnode.client.__file__)
    kv.delete("from")
"""


def run(*words: object) -> str:
    done = subprocess.run(
        [sys.executable, "-m", *map(str, words)],
        cwd=ROOT, capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def wheels(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    folder = tmp_path_factory.mktemp("wheels")
    sources = tmp_path_factory.mktemp("sdist")

    def build(project: Path, target: str, into: Path) -> None:
        command = [sys.executable, "-m", "hatchling", "build", "-t", target, "-d", into]
        subprocess.run(command, cwd=project, check=True)

    build(ROOT, "wheel", folder)
    # `python -m build` and `uv build` build the wheel from the sdist.
    build(CLIENT, "sdist", sources)
    subprocess.run(["tar", "xf", *sources.iterdir()], cwd=sources, check=True)
    build(next(sources.glob("*/pyproject.toml")).parent, "wheel", folder)
    return {re.sub("-.*", "", path.name): path for path in folder.iterdir()}


def test_client_distribution_includes_every_module_that_it_imports() -> None:
    build = tomllib.loads((CLIENT / "pyproject.toml").read_text())["tool"]["hatch"]["build"]
    copied = {(ROOT / "kvnode" / path).resolve() for path in build["hooks"]["custom"]["modules"]}
    source = [file for path in copied for file in (path.rglob("*.py") if path.is_dir() else [path])]
    for file in source:
        for name in re.findall(
            r"^\s*(?:from|import) kvnode\.([\w.]+)", file.read_text(), re.MULTILINE
        ):
            module = ROOT / "kvnode" / name.replace(".", "/")
            assert {module, *module.parents, module.with_suffix(".py")} & copied, (file, name)


@pytest.mark.integration
def test_client_works_with_and_without_the_server_installed(
    wheels: dict[str, Path], address: str, tmp_path: Path
) -> None:
    run("venv", "--without-pip", tmp_path)
    python = tmp_path / "bin" / "python"
    site = Path(sysconfig.get_path("purelib", vars={"base": str(tmp_path)}))
    here = Path(sysconfig.get_path("purelib"))

    def provide(names: set[str]) -> None:
        for name in names:
            parts = {file.parts[0] for file in distribution(name).files or ()}
            for part in parts - {"..", "__pycache__"}:
                (site / part).symlink_to(here / part)

    def pip(command: str, *words: object) -> None:
        run("pip", "--python", python, command, "-q", *words)

    def used() -> str:
        done = subprocess.run(
            [python, "-W", "error", "-c", PROGRAM, address],
            cwd=tmp_path, capture_output=True, text=True, check=False,
        )  # fmt: skip
        assert done.stderr == ""
        return done.stdout.removeprefix(f"client {site}/").strip()

    install = ("install", "--no-deps", "--no-index")
    alone, whole = "_kvnode_client/kvnode/client/__init__.py", "kvnode/client/__init__.py"
    first = needed("aiohttp")  # only the declared dependencies
    provide(first)
    pip(*install, wheels["kvnode_client"])
    assert used() == alone
    provide(needed("kvnode") - first - {"kvnode"})
    pip(*install, wheels["kvnode"])
    assert used() == whole
    pip("uninstall", "-y", "kvnode-client")
    assert used() == whole
    pip(*install, wheels["kvnode_client"])
    assert used() == whole
    pip("uninstall", "-y", "kvnode")
    assert used() == alone
