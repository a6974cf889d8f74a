"""The progress bar."""

import io
import sys

import pytest

from kvnode.cli.progress import progress
from tests.support.waiting import block_until


@pytest.fixture
def terminal(monkeypatch: pytest.MonkeyPatch) -> io.StringIO:
    screen = io.StringIO()
    monkeypatch.setattr(screen, "isatty", lambda: True)
    monkeypatch.setenv("TERM", "xterm")
    for name in ("TTY_COMPATIBLE", "TTY_INTERACTIVE", "FORCE_COLOR", "COLUMNS"):
        monkeypatch.delenv(name, raising=False)
    return screen


def test_long_work_shows_its_count_and_then_the_next_step(
    terminal: io.StringIO, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvnode.cli.progress._DELAY_S", 0)
    monkeypatch.setattr(sys, "stderr", terminal)
    stdout = sys.stdout
    with progress("sending", 7, then="loading") as advance:
        advance(3)
        block_until(lambda: "3/7" in terminal.getvalue(), "the count")
        assert sys.stdout is stdout
        advance(4)
        block_until(lambda: "loading" in terminal.getvalue(), "the next step")
    assert sys.stderr is terminal


def test_short_work_shows_nothing(terminal: io.StringIO, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvnode.cli.progress._DELAY_S", 3600)
    monkeypatch.setattr(sys, "stderr", terminal)
    with progress("parsing"):
        pass
    assert not terminal.getvalue()


def test_pipe_gets_a_line_for_each_tenth_of_the_keys(capsys: pytest.CaptureFixture[str]) -> None:
    with progress("writing", 40, logs_keys=True) as advance:
        for _ in range(40):
            advance(1)
    assert capsys.readouterr().err.splitlines() == [f"{n} of 40 keys done" for n in range(4, 40, 4)]
