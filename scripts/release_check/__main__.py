"""Run the parts of the release check, and print the table of all parts.

The exit code is 0 only if every selected part has passed.
"""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from scripts.install import ROOT
from scripts.release_check.parts import Part, all_parts
from scripts.release_check.results import Results, table
from scripts.release_check.runner import CheckoutError, git, run_part

_NARROWING_VARIABLES: Final = ("MAKEFLAGS", "PYTEST_ARGS", "PYTEST_ADDOPTS", "KVNODE_TEST_TREE")
"""These could make a step pass although it ran only some tests, or tested other code."""


def main(arguments: Sequence[str], parts: Sequence[Part]) -> int:
    """Check the commit in the working directory, and return the exit code."""
    names = [part.name for part in parts]
    options = _parse(arguments, names)
    if options.list:
        sys.stdout.writelines(f"{name}\n" for name in names)
        return 0
    for variable in _NARROWING_VARIABLES:
        os.environ.pop(variable, None)
    os.environ["CI"] = "true"  # a skipped test fails
    results = Results(options.results)
    commits = _accepted_commits(options.since)

    def has_passed(name: str) -> bool:
        result = results.latest(name, commits)
        return result is not None and result.has_passed

    pending = options.parts or [name for name in names if not has_passed(name)]
    try:
        for part in parts:
            if part.name in pending and not options.table:
                run_part(part, commits, results)
    except KeyboardInterrupt:
        sys.stderr.write("interrupted; run the same command to resume\n")
        return 130
    finally:
        sys.stdout.write(table({name: results.latest(name, commits) for name in names}) + "\n")
    return 0 if all(map(has_passed, options.parts or names)) else 1


def _parse(arguments: Sequence[str], names: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m scripts.release_check", description=__doc__)
    parser.add_argument("parts", nargs="*", help="default: all parts that have not passed")
    parser.add_argument("--list", action="store_true", help="print the names of the parts")
    parser.add_argument("--table", action="store_true", help="run nothing")
    parser.add_argument("--since", default="HEAD", help="the oldest commit whose results count")
    parser.add_argument("--results", type=Path, default=Path(".cache/release-check"))
    options = parser.parse_args(arguments)
    if unknown := [name for name in options.parts if name not in names]:
        parser.error(f"unknown part {unknown[0]}; the parts are {', '.join(names)}")
    return options


def _accepted_commits(since: str) -> list[str]:
    """Return the commits from HEAD back to ``since``, newest first."""
    oldest = git("rev-parse", "--verify", f"{since}^{{commit}}")
    if git("merge-base", oldest, "HEAD") != oldest:
        raise CheckoutError(f"{since} is not an ancestor of HEAD, so its results do not apply")
    return [*git("rev-list", "--topo-order", "--ancestry-path", f"{oldest}..HEAD").split(), oldest]


if __name__ == "__main__":
    os.chdir(ROOT)
    try:
        sys.exit(main(sys.argv[1:], all_parts()))
    except CheckoutError as error:
        sys.exit(f"release check: {error}")
