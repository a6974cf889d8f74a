"""Every script in ``tests/server/core/raft/scripts`` produces its expected output.

``pytest tests/server/core/raft/test_scripts.py --rewrite-scripts`` regenerates the output. Commit a changed
script only if you can explain every changed line.
"""

from pathlib import Path

import pytest

from tests.server.core.raft.script import rewrite

SCRIPTS = sorted((Path(__file__).parent / "scripts").glob("*.txt"))


@pytest.mark.parametrize("path", SCRIPTS, ids=lambda path: path.stem)
def test_script_produces_expected_output(path: Path, request: pytest.FixtureRequest) -> None:
    expected = path.read_text(encoding="utf-8")
    actual = rewrite(expected)
    if request.config.getoption("--rewrite-scripts", default=False):
        path.write_text(actual, encoding="utf-8")
        return
    assert actual.splitlines() == expected.splitlines()


def test_scripts_are_found() -> None:
    assert len(SCRIPTS) >= 15
