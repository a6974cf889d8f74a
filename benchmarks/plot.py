"""Draws the bar chart of docs/reference/benchmarks.md: kvnode's throughput relative to other systems."""

import math
from collections.abc import Mapping, Sequence
from html import escape
from typing import NamedTuple

from benchmarks.stats import Ratio

COLOURS = {"etcd": "#f59e0b", "Consul": "#60a5fa"}
WIDTH, LEFT, RIGHT, ROW = 760, 250, 110, 16


class Bar(NamedTuple):
    """A ratio to the system ``peer``. Consecutive bars with the same label share it."""

    label: str
    peer: str
    ratio: Ratio


def svg_text(x: float, y: float, text: str, style: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y + 11:.0f}" {style}>{escape(text)}</text>'


def svg_line(x1: float, y1: float, x2: float, y2: float, colour: str) -> str:
    return f'<path d="M{x1:.0f} {y1:.0f}L{x2:.0f} {y2:.0f}" stroke="{colour}"/>'


def plot(groups: Mapping[str, Sequence[Bar]]) -> str:
    """Return the chart as SVG. All groups share one linear scale, and a line marks equal throughput."""
    ticks = math.ceil(max([1, *(bar.ratio.greatest for bars in groups.values() for bar in bars)]))
    unit = (WIDTH - LEFT - RIGHT) / ticks
    title = "Throughput of kvnode relative to etcd and Consul: median and range; above 1, kvnode is faster"
    parts, y = [svg_text(10, 8, title)], 36
    for heading, bars in groups.items():
        parts.append(svg_text(10, y, heading, 'font-weight="bold"'))
        y += ROW + 4
        top, bottom, label = y - 2, y + ROW * len(bars), ""
        for tick in range(0, ticks + 1, math.ceil(ticks / 12)):
            parts.append(svg_line(LEFT + tick * unit, top, LEFT + tick * unit, bottom, "#e5e7eb"))
            parts.append(
                svg_text(LEFT + tick * unit, bottom + 2, str(tick), 'text-anchor="middle"')
            )
        for bar in bars:
            if bar.label != label:
                parts.append(svg_text(LEFT - 8, y, label := bar.label, 'text-anchor="end"'))
            middle, least, greatest = (each * unit for each in bar.ratio)
            size = f'width="{middle:.0f}" height="{ROW - 3}"'
            parts += [
                f'<rect x="{LEFT}" y="{y}" {size} fill="{COLOURS[bar.peer]}"/>',
                svg_line(LEFT + least, y + 7, LEFT + greatest, y + 7, "#111827"),
                svg_text(LEFT + max(greatest, unit) + 6, y, f"{bar.ratio.median:.2f} x {bar.peer}"),
            ]
            y += ROW
        parts.append(svg_line(LEFT + unit, top, LEFT + unit, bottom, "#111827"))
        y += 2 * ROW
    return svg_document(parts, y)


def svg_document(parts: Sequence[str], height: int) -> str:
    """Return an image of the given elements on a white background."""
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" font-family="sans-serif" '
        'font-size="12">\n<rect width="100%" height="100%" fill="white"/>\n'
        + "\n".join(parts)
        + "\n</svg>\n"
    )
