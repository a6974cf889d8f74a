"""Run the gate, or the named parts, and print the table of all parts.

The exit code is 0 only if every selected part has passed on this commit.
"""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from scripts.install import ROOT
from scripts.release_check.parts import Part, gate_parts, scheduled_parts
from scripts.release_check.results import Results, table
from scripts.release_check.runner import CheckoutError, git, require_checkout_of, run_part

_NARROWING_PREFIXES: Final = ("MAKEFLAGS", "PYTEST_", "PYTHONPATH", "PYTHONSAFEPATH", "KVNODE_")
"""These could make a step pass although it ran only some tests, or tested other code or other cases."""


def main(arguments: Sequence[str], gate: Sequence[Part], scheduled: Sequence[Part] = ()) -> int:
    """Check the commit in the working directory, and return the exit code."""
    parts = {part.name: part for part in (*gate, *scheduled)}
    options = _parse(arguments, list(parts))
    if options.list:
        sys.stdout.writelines(f"{name}\n" for name in parts)
        return 0
    for variable in [name for name in os.environ if name.startswith(_NARROWING_PREFIXES)]:
        del os.environ[variable]
    os.environ["CI"] = "true"  # a skipped test fails
    results = Results(options.results)
    commit = git("rev-parse", "HEAD")
    selected = options.parts or [part.name for part in gate]
    try:
        for name in () if options.table else selected:
            run_part(parts[name], commit, results)
    except KeyboardInterrupt:
        sys.stderr.write("interrupted; run the same command to resume\n")
        return 130
    finally:
        require_checkout_of(commit)  # the verdict would not describe a changed checkout
        of_commit = {part.name: results.latest(part.name, commit) for part in gate}
        last_runs = {part.name: results.latest(part.name) for part in scheduled}
        sys.stdout.write(table(of_commit, last_runs) + "\n")
    outcomes = (results.latest(name, commit) for name in selected)
    return 0 if all(result and result.has_passed for result in outcomes) else 1


def _parse(arguments: Sequence[str], names: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m scripts.release_check", description=__doc__)
    parser.add_argument("parts", nargs="*", help="default: the parts of the gate")
    parser.add_argument("--list", action="store_true", help="print the names of all parts")
    parser.add_argument("--table", action="store_true", help="run nothing")
    parser.add_argument("--results", type=Path, default=Path(".cache/release-check"))
    options = parser.parse_args(arguments)
    if unknown := [name for name in options.parts if name not in names]:
        parser.error(f"unknown part {unknown[0]}; the parts are {', '.join(names)}")
    return options


if __name__ == "__main__":
    os.chdir(ROOT)
    try:
        sys.exit(main(sys.argv[1:], gate_parts(), scheduled_parts()))
    except CheckoutError as error:
        sys.exit(f"release check: {error}")
