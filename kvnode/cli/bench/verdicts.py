"""Judges the document of a run. The text, the JSON, the report and the exit code show these verdicts."""

from collections.abc import Mapping
from typing import Any, Final

from kvnode.cli.bench.limits import limits
from kvnode.cli.bench.thresholds import (
    FAILURES,
    Threshold,
    is_within_limits,
    missed_rate,
    misses,
    undecided,
    unsuccessful,
)
from kvnode.cli.bench.verdict import Verdict

_UNCHECKED: Final = ("stale", "list", "recurse", "health", "register", "renew")
_LIMITS: Final = {
    "cluster": "",
    "max_rate": "The search ended at --max-rate.",
    "generator": "The load generator was the limit.",
    "too_few_requests": "A step had too few requests for the percentile. Raise --rate or --duration.",
    "connections": "All connections were busy before the cluster slowed down. Raise --connections.",
    "interrupted": "The search was interrupted.",
}


def verdicts(run: Mapping[str, Any]) -> dict[str, Verdict]:
    """Return the verdicts that apply to a run, by subject."""
    subjects = {
        "capacity": _capacity(run),
        "requests": _requests(run),
        "reads": _reads(run),
        "thresholds": _thresholds(run),
        "verification": _verification(run),
        **limits(run),
    }
    return {subject: verdict for subject, verdict in subjects.items() if verdict}


def _requests(run: Mapping[str, Any]) -> Verdict | None:
    if not run["requests"]:
        reasons = [f"{reason} ({count})" for reason, count in run["failures"].items()]
        message = "kvnode: no request succeeded: " + "; ".join(reasons[:3])
        return Verdict("failed", "No request succeeded.", is_fatal=True, message=message)
    if failures := unsuccessful(run):
        text = (
            f"{failures:,} of {failures + run['requests']:,} requests had an error or no response."
        )
        detail = "The latencies of each operation cover only its successful requests."
        broken = [
            name
            for name, each in run["operations"].items()
            if not each["answered"] and any(each[outcome] for outcome in FAILURES)
        ]
        if broken:
            return Verdict("failed", f"{text} No {' or '.join(broken)} succeeded.", detail)
        return Verdict("warning", text, detail)
    if missed_rate(run):
        return Verdict(
            "warning", f"The rate was missed: {run['unsent']:,} requests were never sent."
        )
    return None


def _reads(run: Mapping[str, Any]) -> Verdict | None:
    """Warn about reads that found no key. A mix with deletes explains some of them, but not all."""
    operations = run["operations"]
    counts = [
        f"{each['not_found']:,} of {each['answered']:,} {name} operations"
        for name, each in operations.items()
        if each.get("not_found")
        and ("delete" not in operations or each["not_found"] == each["answered"])
    ]
    if not counts:
        return None
    detail = "They count as successful, also for thresholds, although they returned no value."
    return Verdict("warning", f"{' and '.join(counts)} found no key.", detail)


def _verification(run: Mapping[str, Any]) -> Verdict:
    if "verified" not in run:
        return Verdict("unknown", "Not verified: the run had no --verify.")
    keys = run["verified"]["keys"]
    counts = run.get("verification", {})
    if lost := len(run["verified"]["lost"]):
        loss = f"{lost} of {run['settings']['keys']} keys lost an acknowledged write"
        return Verdict(
            "failed", f"Verification failed: {loss}.", is_fatal=True, message=f"kvnode: {loss}"
        )
    if not keys:
        reason = counts.get("inconclusive") or "the keys could not be read back"
        message = f"kvnode: not verified: {reason}"
        return Verdict(
            "unknown",
            f"Not verified: {reason}.",
            "The result is inconclusive.",
            is_fatal=True,
            message=message,
        )
    message = f"verified: all {keys} keys hold their acknowledged writes"
    if counts.get("acknowledged") == 0:
        detail = "The load wrote no key, so only the initial values were checked."
        return Verdict("unknown", "No write was verified under load.", detail, message=message)
    text = f"Verification passed: all {keys:,} keys hold their writes."
    return Verdict("passed", text, _coverage(run), message=message)


def _coverage(run: Mapping[str, Any]) -> str:
    counts = run.get("verification")
    if not counts:
        return "Only the final values were checked."
    confirmed, acknowledged = counts["confirmed"], counts["acknowledged"]
    text = f"Reads confirmed {confirmed:,} of {acknowledged:,} acknowledged writes."
    if confirmed < acknowledged:
        text += " The others were overwritten before a get could check them."
    if confirmed < acknowledged / 2:
        text += " Give get more weight in --mix."
    if unchecked := [name for name in _UNCHECKED if name in run["operations"]]:
        text += f" Not checked: {', '.join(unchecked)}."
    return text


def _thresholds(run: Mapping[str, Any]) -> Verdict | None:
    texts = run.get("thresholds")
    if not texts:
        return None
    if run["interrupted"]:
        return Verdict("unknown", "Thresholds not checked: the run was interrupted.")
    if "capacity" in run and texts == run["capacity"]["target"]:
        return None
    thresholds = [*map(Threshold.parse, texts)]
    if missed := list(misses(run, thresholds)):
        return Verdict("failed", f"Thresholds missed: {', '.join(missed)}.", is_fatal=True)
    if too_few := undecided(run, thresholds):
        is_within = is_within_limits(run, thresholds)
        detail = f"These few were {'' if is_within else 'not '}within the limits. Raise --duration."
        text = f"Thresholds undecided: {', '.join(too_few)}."
        return Verdict("unknown", text, detail, is_fatal=not is_within)
    detail = "" if run["settings"]["rate"] else "Without --rate, the percentiles understate stalls."
    return Verdict("passed", f"Thresholds met: {', '.join(texts)}.", detail)


def _capacity(run: Mapping[str, Any]) -> Verdict | None:
    capacity = run.get("capacity")
    if not capacity:
        return None
    target = ", ".join(capacity["target"])
    limit = _LIMITS[capacity["limit"]]
    if not capacity["rate"]:
        advice = limit or "Relax the target, or start with a lower --rate."
        return Verdict("failed", f"None of the tested rates met {target}.", advice, is_fatal=True)
    result = f"{round(capacity['rate'], 1):,g} requests per second at {target}."
    if too_few := undecided(run, [*map(Threshold.parse, capacity["target"])]):
        text = f"Capacity: perhaps {result}"
        return Verdict("unknown", text, f"{limit} {', '.join(too_few)}.".lstrip())
    detail = f"That rate ran for {run['settings']['duration_s']:g} s; rarer stalls may be missing."
    if limit:
        return Verdict("warning", f"Capacity: at least {result}", f"{limit} {detail}")
    return Verdict("passed", f"Capacity: {result}", detail)
