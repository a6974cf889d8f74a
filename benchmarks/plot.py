"""Draws the throughput bar chart of docs/reference/benchmarks.md, with one group of bars per load."""

from __future__ import annotations

from collections.abc import Sequence
from html import escape
from itertools import groupby

from benchmarks.stats import Summary

COLOURS = {"kvnode": "#2563eb", "etcd": "#94a3b8", "consul": "#cbd5e1"}
WIDTH, LEFT, BAR, GAP = 720, 150, 18, 14
LONGEST = WIDTH - LEFT - 150
"""Length of each group's longest bar. The loads differ too much to share one scale."""


def plot(summaries: Sequence[Summary]) -> str:
    """Return the chart as SVG."""
    parts, y = [], GAP
    for cell, group in groupby(summaries, key=lambda summary: summary.cell):
        rows = [(summary.system, summary.per_s.median) for summary in group if summary.per_s]
        if not rows:
            continue
        most = max(per_s for _, per_s in rows)
        plural = "" if cell.connections == 1 else "s"
        title = f"{cell.workload}, {cell.connections} connection{plural}"
        parts.append(f'<text x="{LEFT - 10}" y="{y + 13}" text-anchor="end">{escape(title)}</text>')
        for system, per_s in rows:
            length = round(LONGEST * per_s / most)
            colour = COLOURS.get(system, "#e2e8f0")
            parts.append(
                f'<rect x="{LEFT}" y="{y}" width="{length}" height="{BAR - 3}" fill="{colour}"/>'
                f'<text x="{LEFT + length + 8}" y="{y + 13}">{escape(system)} {per_s:,.0f}/s</text>'
            )
            y += BAR
        y += GAP
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {y}" font-family="sans-serif" '
        f'font-size="12">\n<rect width="100%" height="100%" fill="white"/>\n'
        + "\n".join(parts)
        + "\n</svg>\n"
    )
