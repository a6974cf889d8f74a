"""Draws a recording of `soak.py`: one panel per quantity, with the events and the compared medians."""

import math
from collections.abc import Iterator

from benchmarks.plot import WIDTH, svg_document, svg_line, svg_text
from benchmarks.trends import LATENCY, Recording, Verdict, assess, series

LEFT, RIGHT, TOP, HEIGHT, GAP = 56, 20, 62, 110, 52
EVENTS = {"upgrade": "#ddd6fe", "rotation": "#86efac", "backup": "#fef08a", "fault": "#fee2e2"}
ALL, AT_REST, MEDIAN, GRID = "#9ca3af", "#2563eb", "#111827", "#e5e7eb"


def plot(recording: Recording) -> str:
    """Return the chart as SVG. The recording needs at least one sample."""
    parts = []
    legend = EVENTS | {"all samples": ALL, "at rest": AT_REST, "median": MEDIAN}
    for number, (label, colour) in enumerate(legend.items()):
        x = LEFT + 98 * number
        parts += [_rectangle(x, 12, 12, 12, colour), svg_text(x + 17, 11, label)]
    top = TOP
    for verdict in assess(recording):
        parts += _panel(recording, verdict, top)
        top += HEIGHT + GAP
    parts.append(svg_text(WIDTH / 2, top - 28, "Minutes", 'text-anchor="middle"'))
    return svg_document(parts, top)


def _rectangle(x: float, y: float, width: float, height: float, colour: str) -> str:
    return f'<rect x="{x:.1f}" y="{y}" width="{width:.1f}" height="{height}" fill="{colour}"/>'


def _ticks(highest: float, count: int) -> range:
    """Return round numbers from 0 to at least ``highest``, in at most ``count`` steps."""
    steps = (digit * 10**power for power in range(9) for digit in (1, 2, 5))
    step = next(step for step in steps if step * count >= highest)
    return range(0, math.ceil(highest) + step, step)


def _panel(recording: Recording, verdict: Verdict, top: int) -> Iterator[str]:
    quantity = verdict.quantity
    points = series(recording.samples, quantity)
    minutes = max([1.0, recording.minutes, *(event.ended for event in recording.events)])
    highest = max([2.0, *(value for _, value in points)])
    is_logarithmic = quantity.key == LATENCY  # a fault raises it from milliseconds to seconds
    decades = [10**power for power in range(math.ceil(math.log10(highest)) + 1)]
    ticks = decades if is_logarithmic else _ticks(highest, 5)

    def x(minute: float) -> float:
        return LEFT + (WIDTH - LEFT - RIGHT) * minute / minutes

    def y(value: float) -> float:
        share = math.log(max(value, 1), ticks[-1]) if is_logarithmic else value / ticks[-1]
        return top + HEIGHT * (1 - share)

    yield svg_text(LEFT, top - 22, quantity.title, 'font-weight="bold"')
    yield svg_text(WIDTH - RIGHT, top - 22, verdict.outcome, 'text-anchor="end"')
    for event in recording.events:
        width = max(1.0, x(event.ended) - x(event.began))
        yield _rectangle(x(event.began), top, width, HEIGHT, EVENTS[event.kind])
    for tick in ticks:
        yield svg_line(LEFT, y(tick), WIDTH - RIGHT, y(tick), GRID)
        yield svg_text(LEFT - 6, y(tick) - 7, f"{tick:,}", 'text-anchor="end"')
    for tick in _ticks(minutes, 10):
        if tick <= minutes:
            yield svg_text(x(tick), top + HEIGHT + 4, str(tick), 'text-anchor="middle"')
    path = " ".join(f"{x(minute):.1f},{y(value):.1f}" for minute, value in points)
    yield f'<polyline points="{path}" fill="none" stroke="{ALL}"/>'
    for minute, value in series(recording.at_rest(), quantity):
        yield f'<circle cx="{x(minute):.1f}" cy="{y(value):.1f}" r="1.6" fill="{AT_REST}"/>'
    third = recording.minutes / 3
    for number, value in enumerate(verdict.medians, 1):
        yield svg_line(x(number * third), y(value), x((number + 1) * third), y(value), MEDIAN)
