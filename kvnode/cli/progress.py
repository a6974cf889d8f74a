"""The progress bar of long commands."""

import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

from kvnode.cli.streams import print_message

_DELAY_S: Final = 0.5
"""Shorter work shows no bar, and therefore does not import rich."""
_REFRESH_S: Final = 0.1


@contextmanager
def progress(
    what: str,
    total: int | None = None,
    *,
    in_bytes: bool = False,
    then: str = "",
    logs_keys: bool = False,
) -> Iterator[Callable[[int], None]]:
    """Show a progress bar if stderr is a terminal. Yield a function that advances it.

    A bar that counts neither toward a total nor in bytes shows the elapsed time. ``then`` names work of that
    kind which follows, and replaces the full bar. With ``logs_keys``, a pipe gets a line for each tenth of
    the total.
    """
    bar = _Bar(what, total, in_bytes, then)
    if not sys.stderr.isatty():
        yield bar.advance_and_log if logs_keys else bar.advance
        return
    finished = threading.Event()
    thread = threading.Thread(target=bar.draw_until, args=[finished], daemon=True)
    thread.start()
    try:
        yield bar.advance
    finally:
        finished.set()
        thread.join()


@dataclass(slots=True)
class _Bar:
    what: str
    total: int | None = None
    in_bytes: bool = False
    then: str = ""
    completed: int = 0

    def advance(self, count: int) -> None:
        self.completed += count

    def advance_and_log(self, count: int) -> None:
        total, before = self.total or 0, self.completed
        self.advance(count)
        if self.completed < total and self.completed * 10 // total != before * 10 // total:
            print_message(f"{self.completed} of {total} keys done")

    def draw_until(self, finished: threading.Event) -> None:
        if not finished.wait(_DELAY_S):
            self._draw(finished)
        if self.then and not finished.is_set():
            _Bar(self.then)._draw(finished)

    def _draw(self, finished: threading.Event) -> None:
        from rich import progress as rich
        from rich.console import Console

        figures: list[rich.ProgressColumn] = [rich.TimeElapsedColumn()]
        if self.in_bytes:
            figures = [rich.DownloadColumn(), rich.TransferSpeedColumn()]
        elif self.total is not None:
            figures = [rich.MofNCompleteColumn(), rich.TimeRemainingColumn()]
        with rich.Progress(
            rich.TextColumn(self.what), rich.BarColumn(), *figures,
            console=Console(stderr=True), transient=True, auto_refresh=False, redirect_stdout=False,
        ) as bar:  # fmt: skip
            task = bar.add_task(self.what, total=self.total, completed=self.completed)
            while not (finished.wait(_REFRESH_S) or (self.then and bar.finished)):
                bar.update(task, completed=self.completed, refresh=True)
