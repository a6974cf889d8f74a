"""A pytest plugin that sums the cost of each test file, so that growth is noticed.

A fixture's cost counts for the test that sets it up or tears it down.
"""

import os
from collections import Counter
from collections.abc import Generator
from pathlib import Path
from typing import Final

import pytest

from tests.support.launcher import Launched

_FILES_SHOWN: Final = 10


def _cpu_seconds() -> float:
    """Return the CPU time of this process, and of the descendants that have been waited for."""
    return sum(os.times()[:4]) + Launched.ended_cpu_s


class FileDurations:
    """Prints the most expensive files after a run, and writes all of them to a tab-separated file."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._reported_cpu_s = 0.0
        self._seconds: Counter[str] = Counter()
        self._cpu_seconds: Counter[str] = Counter()
        self._tests: Counter[str] = Counter()

    def pytest_collection_finish(self) -> None:
        self._reported_cpu_s = _cpu_seconds()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        """Add the CPU time to the report, which an xdist worker sends to the controller."""
        report = yield
        before, self._reported_cpu_s = self._reported_cpu_s, _cpu_seconds()
        report.cpu_s = self._reported_cpu_s - before
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        file = report.nodeid.partition("::")[0]
        self._seconds[file] += report.duration
        self._cpu_seconds[file] += getattr(report, "cpu_s", 0.0)  # a crashed worker reports none
        self._tests[file] += report.when == "setup"

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if hasattr(terminalreporter.config, "workerinput"):
            return
        total = self._seconds.total(), self._cpu_seconds.total(), self._tests.total(), "all files"
        files = [
            (seconds, self._cpu_seconds[file], self._tests[file], file)
            for file, seconds in self._seconds.most_common()
        ]
        lines = ["seconds\tCPU s\ttests\tfile"]
        lines += ["{:.1f}\t{:.1f}\t{}\t{}".format(*row) for row in (total, *files)]
        self._path.parent.mkdir(parents=True, exist_ok=True)
        self._path.write_text("\n".join(lines) + "\n")
        terminalreporter.section(f"most expensive files; all are in {self._path}")
        terminalreporter.write_line("\n".join(lines[: 2 + _FILES_SHOWN]))
