"""Formats the results of the fixed-rate suites: a column for each load, and a row for each figure."""

from collections.abc import Sequence
from statistics import median
from typing import NamedTuple

from benchmarks.stats import Measurement, cost_ratio


class Row(NamedTuple):
    """The label of a figure."""

    figure: str
    label: str
    is_cost: bool = True
    """Whether less is better. Only costs have a ratio."""


class Table(NamedTuple):
    """The layout of one suite."""

    title: str
    length: str
    """Describes the duration. It is formatted with the results of the run."""
    rows: list[Row]
    caption: str = ""
    """Replaces the usual description of the figures."""


_FLEET_LENGTH = "{fleet_seconds:g} s at rest and {fleet_seconds:g} s of deployment"
_DEPLOYMENT = [
    Row("replacements_per_s", "Instances replaced per second", is_cost=False),
    Row("watchers_p50_ms", "Delay to the watchers, p50 ms"),
    Row("watchers_p99_ms", "Delay to the watchers, p99 ms"),
]
TABLES = {
    "fleet": Table(
        "A fleet that uses the servers directly",
        "the median of {rounds} runs, each with " + _FLEET_LENGTH,
        [
            Row("rest_millicores", "CPU at rest, millicores"),
            Row("rest_kib_per_s", "Written at rest, KiB/s"),
            Row("deployment_millicores", "CPU during a deployment, millicores"),
            *_DEPLOYMENT,
            Row("memory_mib", "Memory of the largest node, MiB"),
        ],
    ),
    "fleet-address": Table(
        "A fleet that uses the cluster's address",
        "one run of " + _FLEET_LENGTH,
        [
            Row("empty_millicores", "Empty cluster: CPU, millicores"),
            Row("empty_mib", "Empty cluster: memory of the largest node, MiB"),
            Row("rest_millicores_per_thousand", "Per 1,000: CPU at rest, millicores"),
            Row("rest_kib_per_s_per_thousand", "Per 1,000: written at rest, KiB/s"),
            Row(
                "deployment_millicores_per_thousand",
                "Per 1,000: CPU during a deployment, millicores",
            ),
            Row("memory_mib_per_thousand", "Per 1,000: memory of the largest node, MiB"),
            *_DEPLOYMENT,
        ],
    ),
    "latency": Table(
        "The mix at a fixed rate",
        "the median of {rounds} x {latency_seconds:g} s",
        [
            Row("read_p50_ms", "Reads, p50 ms"),
            Row("read_p99_ms", "Reads, p99 ms"),
            Row("write_p50_ms", "Writes, p50 ms"),
            Row("write_p99_ms", "Writes, p99 ms"),
            Row("millicores", "CPU, millicores"),
        ],
    ),
    "locks": Table(
        "One contended lock",
        "the median of {rounds} x {seconds:g} s",
        [
            Row("turns_per_s", "Turns per second", is_cost=False),
            Row("wait_p50_ms", "Wait, p50 ms"),
            Row("wait_max_ms", "Longest wait, ms"),
            Row("overtakers", "Most later callers that were served first"),
            Row("cpu_ms_per_turn", "CPU per turn, ms"),
        ],
    ),
    "operations": Table(
        "Operations on many objects",
        "",
        [
            Row("start_ms", "`agent -dev` until its first write, by the clock"),
            Row("command_ms", "`catalog services`"),
            Row("plan_ms", "Plan and apply 2N keys, beside `consul kv import`"),
            Row("delete_tree_ms", "Delete 5N keys, on the server"),
            Row("registration_kib", "A registration after 5N quick ones, KiB written"),
            Row("acl_apply_ms", "`acl apply` of N policies and tokens"),
            Row("acl_dry_run_ms", "Its dry run, beside Consul's writes"),
            Row("acl_unchanged_ms", "Its repetition, beside Consul's writes"),
            Row("login_ms", "100 logins among N roles"),
            Row("render_ms", "`render` with N lookups †"),
            Row("live_config_ms", "One change in a live configuration of 5N keys, on the client †"),
            Row("destroy_ms", "`session destroy --all` of N †"),
            Row("health_ms", "`health` of 2N instances †"),
            Row("changes_ms", "List all administrative changes †"),
        ],
        "Figures are the CPU milliseconds of a client and one server with ACLs, for kvnode / Consul or, with "
        "†, for kvnode / a [short script](../../benchmarks/plain_programs.py) that does the same work. Above "
        "1, the ratio in bold favors kvnode.",
    ),
}
"""The tables by suite, in the order in which they run and appear."""


def table_rows(
    table: Table, measurements: Sequence[Measurement], systems: Sequence[str]
) -> list[list[str]]:
    """Return the heading and the rows for the measurements of one suite."""
    loads: dict[str, list[Measurement]] = {}
    for measurement in measurements:
        loads.setdefault(measurement.load, []).append(measurement)
    rows = [["Figure", *loads]]
    for row in table.rows:
        entries = [_entry(row, column, systems) for column in loads.values()]
        rows.append([row.label, *entries])
    return rows


def _entry(row: Row, column: Sequence[Measurement], systems: Sequence[str]) -> str:
    medians = " / ".join(_median(row, column, system) for system in systems)
    ratio = cost_ratio(column, row.figure) if row.is_cost else None
    if ratio is None:
        return medians
    if ratio.least == ratio.greatest:
        return f"{medians}, **{ratio.median:.2f}**"
    return "{}, **{:.2f}** ({:.2f}-{:.2f})".format(medians, *ratio)


def _median(row: Row, column: Sequence[Measurement], system: str) -> str:
    values = [each.figures[row.figure] for each in column if each.system == system]
    if not values:
        return "-"
    value = median(values)
    return f"{value:,.1f}" if value < 100 else f"{value:,.0f}"
