"""Print the results of an earlier run: `python benchmarks/show.py FILE.json [--markdown | --svg]`.

`--markdown` and `--svg` generate the tables and the chart of docs/reference/benchmarks.md.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

if __name__ == "__main__":  # make the package importable when run as a script
    sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.plot import plot
from benchmarks.report import markdown, print_report
from benchmarks.stats import Cell, Sample, summarize


def sample_from(row: Mapping[str, Any]) -> Sample:
    """Build a sample from a measurement's JSON object, ignoring extra fields."""
    fields = {name: row[name] for name in Sample.__dataclass_fields__ if name != "cell"}
    return Sample(cell=Cell(**row["cell"]), **fields)


def main() -> int:
    """Read a results file and print its tables. Returns 0."""
    parser = argparse.ArgumentParser(prog="benchmarks/show.py")
    parser.add_argument("file", type=Path)
    parser.add_argument("--markdown", action="store_true", help="print the tables as Markdown")
    parser.add_argument("--svg", action="store_true", help="print the chart as SVG")
    given = parser.parse_args()
    raw = json.loads(given.file.read_text())
    summaries = summarize([sample_from(row) for row in raw["measurements"]])
    if given.markdown:
        print(markdown(raw, summaries))
    elif given.svg:
        print(plot(summaries), end="")
    else:
        print_report(raw, summaries)
    return 0


if __name__ == "__main__":
    sys.exit(main())
