"""The examples in README.md and docs/reference/python.md run as they stand, and are typed."""

import re
import runpy
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from kvnode.client import SyncKvnodeClient

ROOT = Path(__file__).parents[2]


def example(page: str) -> str:
    """All examples of a page, as one program."""
    blocks = re.findall(r"```python\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)
    return "\n".join(blocks)


class Enough(Exception):
    """The README's example follows changes for ever."""


@pytest.mark.parametrize(
    "page", ["README.md", pytest.param("docs/reference/python.md", marks=pytest.mark.integration)]
)
def test_examples_run(address: str, page: str) -> None:
    shown: list[str] = []

    def show(*texts: object) -> None:
        shown.append(str(texts[0]))
        if page == "README.md" and shown[-1].startswith("app/"):
            raise Enough

    program = re.sub(r"http://localhost:850\d", f"http://{address}", example(page))
    names: dict[str, object] = {"print": show, "__name__": "example"}
    with suppress(Enough):
        exec(compile(program, page, "exec", dont_inherit=True), names)
    assert "app/db" in shown
    with SyncKvnodeClient(address) as kv:
        found = kv.get("app/db")
        assert found is not None
        assert found.value == b"mysql"
        kv.delete_tree("")


def test_leader_election_tutorial_runs(address: str) -> None:
    page = "docs/tutorials/leader-election.md"
    program = re.sub(r"http://localhost:850\d", f"http://{address}", example(page))
    shown: list[object] = []
    names = {"print": lambda *texts: shown.extend(texts), "__name__": "__main__"}
    exec(compile(program, page, "exec", dont_inherit=True), names)
    assert ("shipped", 200) in shown
    with SyncKvnodeClient(address) as kv:
        assert kv.get("jobs/last-run").value == b"done"
        kv.delete_tree("jobs/")


@pytest.mark.integration
def test_examples_are_typed(tmp_path: Path) -> None:
    for number, page in enumerate(
        ("README.md", "docs/reference/python.md", "docs/reference/embedded.md")
    ):
        (tmp_path / f"example{number}.py").write_text(example(page))
    checked = subprocess.run(
        [sys.executable, "-m", "mypy", "--strict", "--no-error-summary", tmp_path, "examples"],
        capture_output=True, text=True, check=False, cwd=ROOT,
    )  # fmt: skip
    assert (checked.stdout, checked.returncode) == ("", 0)


@pytest.mark.integration
def test_api_reference_is_current() -> None:
    """Run ``make docs`` if this fails."""
    script = runpy.run_path(str(ROOT / "scripts/python_docs.py"))
    assert script["PAGE"].read_text() == script["page"]()
