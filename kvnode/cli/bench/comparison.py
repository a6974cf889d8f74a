"""Compares two runs by the spread of their rounds.

As in benchstat, a difference must pass the Mann-Whitney U test. Consecutive rounds share the state of their
machine, so they vary less than separate runs do. The medians must therefore also differ by a margin.
"""

from collections.abc import Sequence
from math import comb, inf
from statistics import median
from typing import Final

from kvnode.cli.bench.summary import RunSummary, format_figure
from kvnode.cli.bench.verdict import Verdict

_SIGNIFICANCE: Final = 0.01
"""Lower than the usual 0.05, because a comparison tests several figures."""
_ROUNDS_MIN: Final = 5
"""The fewest rounds of two runs that can reach ``_SIGNIFICANCE``."""
_MARGIN: Final = 0.1
_BUSY_MARGIN: Final = 2.0
"""The margin for a run whose generator was a limit, because a busy machine may also slow the cluster."""
_STALL_FACTOR: Final = 3.0
"""The largest rise in a whole run's latency that one bad round of the baseline can excuse."""
_UNTESTED: Final = "-"


def p_value(first: Sequence[float], second: Sequence[float]) -> float:
    """Return the exact two-sided p-value of the Mann-Whitney U test. Ties count against a difference."""
    pairs = [(one, other) for one in first for other in second]
    statistic = min(sum(a <= b for a, b in pairs), sum(a >= b for a, b in pairs))
    # The orderings with each U are counted by the coefficients of a Gaussian binomial coefficient.
    orderings = [1] + [0] * statistic
    for size in range(1, len(first) + 1):
        shift = len(second) + size
        for power in range(statistic, shift - 1, -1):
            orderings[power] -= orderings[power - shift]
        for power in range(size, statistic + 1):
            orderings[power] += orderings[power - size]
    return min(1.0, 2 * sum(orderings) / comb(len(first) + len(second), len(first)))


def _difference(label: str, before: RunSummary, after: RunSummary) -> str:
    old, new = before.rounds.get(label, []), after.rounds.get(label, [])
    if min(len(old), len(new)) < _ROUNDS_MIN:
        return _UNTESTED
    if p_value(old, new) <= _SIGNIFICANCE:
        for result, runs in (("worse", (before, after)), ("better", (after, before))):
            if _is_clearly_worse(label, *runs):
                return result
    return "no clear difference"


def _is_clearly_worse(label: str, baseline: RunSummary, run: RunSummary) -> bool:
    """Whether a median is worse by more than the run's generator could explain."""
    if run.is_generator_starved:
        return False
    margin = _BUSY_MARGIN if run.is_generator_limit else _MARGIN
    return _has_worse_median(
        label, baseline, run, _generator_delay_ms(label, baseline, run), margin
    )


def _generator_delay_ms(label: str, baseline: RunSummary, run: RunSummary) -> float:
    """Return the latency that a later generator adds, once when it sends and once when it reads."""
    if not label.endswith(" ms"):
        return 0.0
    percentile = label.split()[-2]
    old, new = (each.lateness_ms.get(percentile) or 0.0 for each in (baseline, run))
    return 2 * max(0.0, new - old)


def _has_worse_median(
    label: str,
    baseline: RunSummary,
    run: RunSummary,
    allowance_ms: float = 0.0,
    margin: float = _MARGIN,
) -> bool:
    old, new = median(baseline.rounds[label]), median(run.rounds[label])
    if label.endswith("per second"):
        return old > new * (1 + margin)
    return new - allowance_ms > old * (1 + margin)


def _may_be_worse(label: str, baseline: RunSummary, run: RunSummary) -> bool:
    return _has_stalls(label, baseline, run) or _has_worse_median(label, baseline, run)


def _has_stalls(label: str, baseline: RunSummary, run: RunSummary) -> bool:
    """Compare the figure of the whole run, because a median ignores stalls in a few rounds."""
    old, new = baseline.figures.get(label, inf), run.figures[label]
    if label.endswith("per second"):
        return old > new * (1 + _MARGIN)
    return new > min(max(baseline.rounds[label]) * (1 + _MARGIN), old * _STALL_FACTOR)


def differing_settings(before: RunSummary, after: RunSummary) -> list[str]:
    """Return the names of the settings that differ, except for the addresses."""
    names = [name for name in before.settings if name != "addresses"]
    return [name for name in names if before.load[name] != after.load.get(name)]


def _obstacle(before: RunSummary, after: RunSummary) -> str:
    if _difference("total per second", before, after) == _UNTESTED:
        return f"a change may be noise unless both runs have --rounds {_ROUNDS_MIN} or more"
    if names := [name for name in differing_settings(before, after) if name != "duration_s"]:
        return f"the runs differ in {', '.join(names)}"
    for run in (before, after):
        for subject in ("requests", "verification"):
            verdict = run.verdicts.get(subject)
            if verdict and (verdict.is_fatal or verdict.state == "failed"):
                return f"the {subject} of {run.name} failed"
    return ""


def _gap_in_results(before: RunSummary, after: RunSummary) -> str:
    """Describe what the second run's rounds cannot show, or return an empty string."""
    for description, percent in after.unserved.items():
        if percent > before.unserved[description]:
            return f"a larger share of {description}"
    if missing := [label for label in after.rounds if label not in after.figures]:
        return f"too few successful requests for {', '.join(missing)}"
    return ""


def compare(before: RunSummary, after: RunSummary) -> Verdict:
    """Decide whether the second run is slower. A verdict is fatal if it is, or if that is unknown."""
    if obstacle := _obstacle(before, after):
        return Verdict("unknown", f"Inconclusive: {obstacle}.", is_fatal=True)
    results = {label: _difference(label, before, after) for label in before.rounds}
    tested = [label for label in results if results[label] != _UNTESTED]
    detail = f"Tested: {', '.join(tested)}. "
    detail += f"A change below {_MARGIN:.0%} or within the spread is not detected."
    if worse := [label for label in results if results[label] == "worse"]:
        return Verdict(
            "failed", f"{after.name} is slower: {', '.join(worse)}.", detail, is_fatal=True
        )
    if gap := _gap_in_results(before, after):
        return Verdict("unknown", f"Inconclusive: {after.name} has {gap}.", is_fatal=True)
    doubtful = [label for label in tested if _may_be_worse(label, before, after)]
    # A late baseline can hide a slowdown of the tail, and a late second run can cause one.
    for run, matters in ((before, results["total p99 ms"] != "better"), (after, bool(doubtful))):
        if run.is_generator_starved or (run.is_generator_limit and matters):
            text = f"Inconclusive: the load generator's delays in {run.name} could cause or hide a change."
            return Verdict("unknown", text, is_fatal=True)
    if doubtful:
        advice = f"Noise could hide a slowdown of {', '.join(doubtful)}. "
        advice += "Look for stalls with --html, or use more --rounds and an idle machine."
        text = "No clear difference, but a slowdown is not ruled out."
        return Verdict("warning", text, advice, is_fatal=True)
    if better := [label for label in results if results[label] == "better"]:
        return Verdict("passed", f"{after.name} is faster: {', '.join(better)}.", detail)
    return Verdict("passed", "No clear difference.", detail)


def side_by_side(runs: Sequence[RunSummary]) -> list[list[str]]:
    """Return the headings, and for each figure its values, their change and their range over the rounds."""
    labels = list(dict.fromkeys(label for run in runs for label in run.figures))
    columns = [["figure", *labels]]
    for run in runs:
        figures = map(run.figures.get, labels)
        columns.append([run.name, *map(format_figure, figures)])
    if len(runs) == 2:
        columns.append(["change", *(_change(label, *runs) for label in labels)])
    if all(len(run.rounds.get("total per second", ())) > 1 for run in runs):
        headings = ("range before", "range after") if len(runs) == 2 else ("range",)
        for heading, run in zip(headings, runs, strict=True):
            columns.append([heading, *(_range(run.rounds.get(label)) for label in labels)])
        if len(runs) == 2:
            is_fair = not _obstacle(*runs)
            results = [_difference(label, *runs) if is_fair else _UNTESTED for label in labels]
            columns.append(["result", *results])
    return [list(row) for row in zip(*columns, strict=True)]


def _change(label: str, before: RunSummary, after: RunSummary) -> str:
    old, new = before.figures.get(label), after.figures.get(label)
    return f"{new / old - 1:+.1%}" if old and new is not None else "-"


def _range(values: Sequence[float] | None) -> str:
    return f"{format_figure(min(values))}-{format_figure(max(values))}" if values else "-"
