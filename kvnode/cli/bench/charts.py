"""Draws line and bar charts as inline SVG, so that a report needs neither scripts nor a network."""

from collections.abc import Sequence
from html import escape
from math import ceil, floor, log10
from typing import Final, NamedTuple

_WIDTH: Final = 900
_HEIGHT: Final = 230
_LEFT: Final = 64
_RIGHT: Final = _WIDTH - 16
_TOP: Final = 10
_BOTTOM: Final = _HEIGHT - 42
_MARKERS_MAX: Final = 120
"""Lines with more points have no markers, which would overlap."""


class Trace(NamedTuple):
    """A line or a set of bars."""

    label: str
    color: str
    values: Sequence[float | None]
    """None leaves a gap."""
    dashes: str = "none"
    """SVG's ``stroke-dasharray``."""


class ChartMarker(NamedTuple):
    """A position that a line chart marks."""

    label: str
    position: float


class Axis(NamedTuple):
    """A horizontal axis from 0 to ``end``, with the position of each value."""

    label: str
    positions: Sequence[float]
    end: int


class _Scale:
    """Maps values to the vertical axis."""

    def __init__(self, traces: Sequence[Trace], *, logarithmic: bool) -> None:
        values = [value for trace in traces for value in trace.values if value] or [1.0]
        self._logarithmic = logarithmic
        if logarithmic:
            least, greatest = floor(log10(min(values))), floor(log10(max(values))) + 1
            self.ticks = [10.0**power for power in range(least, greatest + 1)]
        else:
            step = _step(max(values) / 5)
            self.ticks = [step * number for number in range(ceil(max(values) / step) + 1)]

    def y(self, value: float) -> float:
        least, greatest = self.ticks[0], self.ticks[-1]
        if self._logarithmic:
            share = log10(max(value, least) / least) / log10(greatest / least)
        else:
            share = value / greatest
        return _BOTTOM - share * (_BOTTOM - _TOP)


def _step(least: float) -> int:
    """Return the first of 1, 2, 5, 10 and so on that is at least ``least``."""
    power = 10 ** floor(log10(max(least, 1)))
    return int(next(digit * power for digit in (1, 2, 5, 10) if digit * power >= least))


def _label(x: float, y: float, text: str, anchor: str = "middle") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}">{escape(text)}</text>'


def _figure(title: str, axis: str, traces: Sequence[Trace], scale: _Scale, marks: list[str]) -> str:
    grid = [
        f'<path class="grid" d="M{_LEFT} {scale.y(tick):.0f}H{_RIGHT}"/>'
        + _label(_LEFT - 8, scale.y(tick) + 4, f"{tick:,.10g}", "end")
        for tick in scale.ticks
    ]
    legend = "".join(
        f'<span><svg width="26" height="8"><path d="M0 4H26" {_stroke(trace)}/></svg> '
        f"{escape(trace.label)}</span>"
        for trace in traces
    )
    return (
        f"<figure><figcaption><h2>{escape(title)}</h2>{legend}</figcaption>\n"
        f'<svg viewBox="0 0 {_WIDTH} {_HEIGHT}" role="img" aria-label="{escape(title)}">\n'
        + "\n".join([*grid, *marks, _label((_LEFT + _RIGHT) / 2, _HEIGHT - 4, axis)])
        + "\n</svg></figure>"
    )


def _stroke(trace: Trace) -> str:
    return f'fill="none" stroke="{trace.color}" stroke-width="2" stroke-dasharray="{trace.dashes}"'


def time_chart(
    title: str, traces: Sequence[Trace], events: Sequence[ChartMarker], *, logarithmic: bool = False
) -> str:
    """Return a line chart with one value for each second, and a vertical line for each event."""
    seconds = max(1, *(len(trace.values) for trace in traces))
    axis = Axis("seconds", [second + 0.5 for second in range(seconds)], seconds)
    return line_chart(title, axis, traces, events, logarithmic=logarithmic)


def line_chart(
    title: str,
    axis: Axis,
    traces: Sequence[Trace],
    events: Sequence[ChartMarker],
    *,
    logarithmic: bool,
) -> str:
    """Return a line chart with one value for each position, and a vertical line for each event."""
    scale = _Scale(traces, logarithmic=logarithmic)
    unit = (_RIGHT - _LEFT) / axis.end
    marks = [
        _label(_LEFT + position * unit, _BOTTOM + 18, str(position))
        for position in range(0, axis.end + 1, _step(axis.end / 12))
    ]
    for event in events:
        x = _LEFT + min(event.position, axis.end) * unit
        marks.append(f'<path class="event" d="M{x:.1f} {_TOP}V{_BOTTOM}"/>')
        offset, anchor = (5, "start") if event.position < axis.end / 2 else (-5, "end")
        marks.append(_label(x + offset, _TOP + 12, event.label, anchor))
    for trace in traces:
        path, command = "", "M"
        for position, value in zip(axis.positions, trace.values, strict=False):
            if value is not None:
                x, y = _LEFT + position * unit, scale.y(value)
                path += f"{command}{x:.1f} {y:.1f}"
                if len(axis.positions) <= _MARKERS_MAX:
                    place = f"{int(position)} {axis.label}"
                    tip = f"<title>{escape(trace.label)} at {place}: {value:,.2f}</title>"
                    marks.append(
                        f'<circle cx="{x:.1f}" cy="{y:.1f}" r="3" fill="{trace.color}">{tip}</circle>'
                    )
            command = "M" if value is None else "L"
        marks.append(f'<path d="{path}" {_stroke(trace)} pointer-events="none"/>')
    return _figure(title, axis.label, traces, scale, marks)


def bar_chart(title: str, axis: str, labels: Sequence[str], traces: Sequence[Trace]) -> str:
    """Return a chart with a group of bars for each label, on a logarithmic scale that shows rare values."""
    scale = _Scale([*traces, Trace("", "", [0.5])], logarithmic=True)  # so that 1 has a height
    unit = (_RIGHT - _LEFT) / len(labels)
    width = unit * 0.8 / len(traces)
    marks = []
    for group, label in enumerate(labels):
        marks.append(_label(_LEFT + (group + 0.5) * unit, _BOTTOM + 18, label))
        for number, trace in enumerate(traces):
            if value := trace.values[group]:
                x, y = _LEFT + (group + 0.1) * unit + number * width, scale.y(value)
                marks.append(
                    f'<rect x="{x:.1f}" y="{y:.1f}" width="{width:.1f}" height="{_BOTTOM - y:.1f}" '
                    f'fill="{trace.color}"><title>{escape(trace.label)}: {value:,}</title></rect>'
                )
    return _figure(title, axis, traces, scale, marks)
