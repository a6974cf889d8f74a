"""Sums up a run in the one sentence with which every report begins."""

import re
from collections.abc import Mapping
from typing import Any, Final

from kvnode.cli.bench.lateness import is_starved
from kvnode.cli.bench.limits import coverage
from kvnode.cli.bench.thresholds import REQUESTS_MIN, missed_rate, outage_s, sent, unsuccessful
from kvnode.cli.bench.verdict import State, Verdict
from kvnode.cli.bench.verdicts import verdicts

_SEVERITY: Final[tuple[State, ...]] = ("failed", "unknown", "warning", "passed")
_RESERVATIONS: Final = {
    ("verification", "failed"): "It failed the verification.",
    ("thresholds", "failed"): "That misses the thresholds.",
    ("thresholds", "unknown"): "The thresholds are undecided.",
    ("thresholds", "passed"): "That meets the thresholds.",
}


def answer(run: Mapping[str, Any]) -> Verdict:
    """Compare the result with the present load. The state is the worst of the verdicts on the result."""
    judged = verdicts(run)
    if not run["requests"]:
        return Verdict("failed", "Your cluster served none of the benchmark's requests.")
    present = run.get("present_load")
    opening = f"Your cluster {_present(present)} now, and" if present else "Your cluster"
    result = _capacity(run, judged) if "capacity" in run else _measurement(run)
    sentences = [f"{opening} {result}."]
    sentences += [
        text
        for (subject, state), text in _RESERVATIONS.items()
        if subject in judged and judged[subject].state == state
    ]
    if judged["verification"].state == "unknown" and judged["verification"].is_fatal:
        sentences.append("The verification was inconclusive.")
    subjects = [
        "capacity",
        "requests",
        "reads",
        "thresholds",
        *["verification"] * ("verified" in run),
    ]
    states = [judged[subject].state for subject in subjects if subject in judged]
    states += ["warning"] if outage_s(run) else []
    state = min(states, key=_SEVERITY.index, default=_SEVERITY[-1])
    details = [f"The mix was {_mix(run)}.", coverage(run)]
    if present and present["per_second"] >= 1:
        details.append("Your applications' requests may cost more, for example with larger values.")
    if present and present["watchers"]:
        details.append(
            f"The cluster also has {present['watchers']:,} watchers, which the mix does not copy."
        )
    return Verdict(state, " ".join(sentences), " ".join(filter(None, details)))


def _rate(per_second: float) -> str:
    return f"{per_second:,.0f}" if per_second >= 100 else f"{per_second:.3g}"


def _mix(run: Mapping[str, Any]) -> str:
    return ",".join(f"{name}={weight}" for name, weight in run["settings"]["mix"].items())


def _present(present: Mapping[str, Any]) -> str:
    if present["per_second"] < 1 and present["complete"]:
        return "is idle"
    least = "" if present["complete"] else "at least "
    return f"serves {least}{_rate(present['per_second'])} requests/s"


def _added(run: Mapping[str, Any], per_second: float) -> str:
    """The present load continues during the benchmark, so the measured rate comes on top of it."""
    present = run.get("present_load")
    unit = "more" if present and present["per_second"] >= 1 else "requests/s"
    return f"{_rate(per_second)} {unit}"


def _capacity(run: Mapping[str, Any], judged: Mapping[str, Verdict]) -> str:
    capacity = run["capacity"]
    target = " and ".join(
        re.sub(r"([<>]=?)([0-9.]+)", r" \1 \2 ", each).rstrip() for each in capacity["target"]
    )
    if capacity["rate"]:
        state = judged["capacity"].state
        verb = "sustains" if state in ("passed", "warning") else "may sustain"
        if state == "warning" or (state == "passed" and {"generator", "machine"} & judged.keys()):
            verb += " at least"
        return f"{verb} {_added(run, capacity['rate'])} at {target}"
    if capacity["limit"] not in ("cluster", "connections"):
        return f"was not shown to meet {target} at any rate"
    lowest = min(step["rate"] for step in capacity["steps"])
    return f"missed {target} even at {_added(run, lowest)}"


def _measurement(run: Mapping[str, Any]) -> str:
    settings, served = run["settings"], _added(run, run["per_second"])
    if not settings["rate"]:
        least = "at least " if is_starved(run) else ""
        text = f"reached {least}{served} on {settings['connections']:,} connections"
    elif missed_rate(run):
        text = f"served {served} instead of {_rate(settings['rate'])}"
    else:
        text = f"served {served}"
    latencies = run.get("all_latency_ms", {})
    for name in ("p99", "p90", "p50"):
        if latencies.get(name) and sent(run) >= REQUESTS_MIN[name]:
            text += f" at {name} = {latencies[name]:,.1f} ms"
            break
    if failures := unsuccessful(run):
        text += f", with {failures:,} unsuccessful"
    if stalled_s := outage_s(run):
        text += f", but no request succeeded for {stalled_s} s"
    return text
