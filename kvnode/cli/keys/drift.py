"""Describes the changes that were made outside an apply."""

from dataclasses import replace
from typing import Any, Final

from kvnode.cli.authors import AuthorLabels, author_names
from kvnode.cli.keys.moments import local_time
from kvnode.client import Drift, KvnodeClient, Plan

DRIFT_UNKNOWN: Final = "drift is unknown, because the cluster has no record of an earlier apply"


async def with_authors(kv: KvnodeClient, plan: Plan) -> Plan:
    """Return a plan in whose drift ``author`` is the label to display."""
    accessors = {each.author for each in plan.drift if not each.author_name} - {""}
    labels = AuthorLabels(await author_names(kv, accessors, explains=True) if accessors else {})
    drift = (replace(each, author=labels.of(each.author, each.author_name)) for each in plan.drift)
    return replace(plan, drift=tuple(drift))


def describe_drift(drift: Drift) -> str:
    """Return the kind, the author and the time of a change, as in ``changed by Ada at …``."""
    author = f" by {drift.author}" if drift.author else ""
    return (
        f"{drift.change}{author} at {local_time(drift.time) if drift.time else 'an unknown time'}"
    )


def drift_document(drift: Drift) -> dict[str, Any]:
    """Return a change for JSON."""
    time = drift.time and drift.time.isoformat(timespec="milliseconds").replace("+00:00", "Z")
    return {"key": drift.key, "change": drift.change, "author": drift.author or None, "time": time}
