"""Stores each part's result in ``DIRECTORY/COMMIT/PART.json``, and formats the table.

Parts have separate files, so the directories of several machines are merged by copying them into one.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, fields
from datetime import UTC, datetime
from pathlib import Path


@dataclass
class Result:
    """The progress of one part on one commit."""

    part: str
    commit: str
    seed: int
    """Retained, so that a failed step is repeated with the same seed."""
    steps: dict[str, bool | None] = field(default_factory=dict)
    """Whether each step passed, or None if it has not run. Empty until the setup has succeeded."""
    seconds: dict[str, float] = field(default_factory=dict)
    """The duration of each step's latest run."""
    failures: int = 0
    """Includes steps that passed later, so that repeating a step cannot hide a failure."""
    saved_at: str = ""
    """The time of the latest change in UTC, in ISO 8601 format."""

    @property
    def has_passed(self) -> bool:
        """Whether every step has passed."""
        return bool(self.steps) and all(self.steps.values())

    @property
    def minutes(self) -> float:
        """The duration of the steps, without the setup."""
        return sum(self.seconds.values()) / 60


class Results:
    """A directory of results."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def log_file(self, result: Result) -> Path:
        """Return the file for the output of a part."""
        return self._directory / result.commit / f"{result.part}.log"

    def save(self, result: Result) -> None:
        """Set a result's time, and replace its file atomically."""
        result.saved_at = datetime.now(UTC).isoformat()
        temporary = self.log_file(result).with_suffix(".tmp")
        temporary.parent.mkdir(parents=True, exist_ok=True)
        temporary.write_text(json.dumps(asdict(result), indent=2) + "\n")
        temporary.replace(temporary.with_suffix(".json"))

    def latest(self, part: str, commit: str = "*") -> Result | None:
        """Return a part's result for a commit, or by default its newest result for any commit."""
        found = map(_read, self._directory.glob(f"{commit}/{part}.json"))
        return max(found, key=lambda result: result.saved_at, default=None)


def _read(file: Path) -> Result:
    """Read a result, without the fields that only another commit's release check knows."""
    known = {each.name for each in fields(Result)}
    return Result(
        **{name: value for name, value in json.loads(file.read_text()).items() if name in known}
    )


def table(gate: Mapping[str, Result | None], scheduled: Mapping[str, Result | None]) -> str:
    """Return a Markdown table of all parts, followed by the verdict of the gate."""
    rows = [("Part", "Result", "Steps passed", "Minutes", "Date", "Commit")]
    rows += [_row(name, result) for name, result in gate.items()]
    rows += [_row(f"{name} (scheduled)", result) for name, result in scheduled.items()]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    rows.insert(1, tuple("-" * width for width in widths))
    lines = [f"| {' | '.join(map(str.ljust, row, widths, strict=True))} |" for row in rows]
    passed = [result for result in gate.values() if result and result.has_passed]
    verdict = "Fit to release" if len(passed) == len(gate) else "Not fit to release"
    minutes = sum(result.minutes for result in passed)
    return "\n".join([
        *lines,
        "",
        f"{verdict}: {len(passed)} of {len(gate)} parts of the gate passed, in {minutes:.0f} minutes.",
        f"This verdict does not cover `make endurance` or the scheduled parts: {', '.join(scheduled)}.",
    ])  # fmt: skip


def _row(name: str, result: Result | None) -> tuple[str, ...]:
    if result is None:
        return name, "not run", "", "", "", ""
    steps = f"{sum(map(bool, result.steps.values()))} of {len(result.steps)}"
    date = result.saved_at.partition("T")[0]
    return name, _status(result), steps, f"{result.minutes:.1f}", date, result.commit[:8]


def _status(result: Result) -> str:
    if result.has_passed:
        return f"passed, earlier failures: {result.failures}" if result.failures else "passed"
    if not result.steps:
        return "not run: setup did not finish"
    return "FAILED" if False in result.steps.values() else "incomplete"
