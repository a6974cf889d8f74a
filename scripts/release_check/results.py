"""Stores each part's result in ``DIRECTORY/COMMIT/PART.json``, and formats the table.

Parts have separate files, so the directories of several machines are merged by copying them into one.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Final

PART_MINUTES_MAX: Final = 40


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
    earlier: dict[str, str] = field(default_factory=dict)
    """The commit of each step that passed before ``commit``."""

    @property
    def has_passed(self) -> bool:
        """Whether every step has passed."""
        return bool(self.steps) and all(self.steps.values())

    def continued_on(self, commit: str, accepted: Sequence[str]) -> Result:
        """Return the progress for a commit. A step stays passed only if its own commit is accepted."""
        origins = {name: self.earlier.get(name, self.commit) for name in self.steps}
        steps = {name: self.steps[name] if origins[name] in accepted else None for name in origins}
        earlier = {name: at for name, at in origins.items() if steps[name] and at != commit}
        return replace(self, commit=commit, steps=steps, earlier=earlier)


class Results:
    """A directory of results."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def log_file(self, result: Result) -> Path:
        """Return the file for the output of a part."""
        return self._file(result.commit, result.part, "log")

    def save(self, result: Result) -> None:
        """Replace a result atomically."""
        temporary = self._file(result.commit, result.part, "tmp")
        temporary.parent.mkdir(parents=True, exist_ok=True)
        temporary.write_text(json.dumps(asdict(result), indent=2) + "\n")
        temporary.replace(self._file(result.commit, result.part, "json"))

    def latest(self, part: str, commits: Sequence[str]) -> Result | None:
        """Return a part's result for the first of ``commits`` that has one. Only their steps count."""
        for commit in commits:
            file = self._file(commit, part, "json")
            if file.exists():
                return Result(**json.loads(file.read_text())).continued_on(commit, commits)
        return None

    def _file(self, commit: str, part: str, extension: str) -> Path:
        return self._directory / commit / f"{part}.{extension}"


def table(results: Mapping[str, Result | None]) -> str:
    """Return a Markdown table of the parts, followed by the verdict."""
    rows: list[tuple[str, ...]] = [("Part", "Result", "Steps passed", "Minutes", "Commit")]
    rows += [
        (name, "not run", "", "", "") if result is None else _row(result)
        for name, result in results.items()
    ]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    rows.insert(1, tuple("-" * width for width in widths))
    lines = [f"| {' | '.join(map(str.ljust, row, widths))} |" for row in rows]
    passed = sum(result is not None and result.has_passed for result in results.values())
    verdict = "Fit to release" if passed == len(results) else "Not fit to release"
    return "\n".join([*lines, "", f"{verdict}: {passed} of {len(results)} parts passed."])


def _row(result: Result) -> tuple[str, ...]:
    minutes = sum(result.seconds.get(name, 0) for name in result.steps) / 60
    note = f" (over {PART_MINUTES_MAX}: split it)" if minutes > PART_MINUTES_MAX else ""
    steps = f"{sum(map(bool, result.steps.values()))} of {len(result.steps)}"
    commits = dict.fromkeys(commit[:8] for commit in (*result.earlier.values(), result.commit))
    return result.part, _status(result), steps, f"{minutes:.1f}{note}", " ".join(commits)


def _status(result: Result) -> str:
    if result.has_passed:
        return f"passed, earlier failures: {result.failures}" if result.failures else "passed"
    if not result.steps:
        return "not run: setup did not finish"
    return "FAILED" if False in result.steps.values() else "incomplete"
