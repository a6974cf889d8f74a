"""Names what limits the result of a run, from the usage that ``resources`` and ``lateness`` measured.

A node batches more as its load grows, so a busy core is a limit only if the run fell short or had no rate.
A slow disk or a wait for a core adds latency at any load, but is not named if the thresholds were met.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from kvnode.cli.bench.lateness import WAIT_NOTABLE, generator_limit
from kvnode.cli.bench.plan import WRITES, Operation
from kvnode.cli.bench.thresholds import Threshold, is_within_limits, missed_rate
from kvnode.cli.bench.verdict import Verdict

USAGE_FIELDS: Final = (
    "settings", "per_second", "operations", "all_latency_ms", "busy_connections", "generator", "machine",
    "servers",
)  # fmt: skip
"""The fields of a run that explain its limits."""
_SATURATED: Final = 0.8
_SLOW_SYNC_MS: Final = 5.0
_SLOW_SYNC_ON_BUSY_NODE_MS: Final = 20.0
"""The duration of a sync includes the waits of its thread for a core and for the GIL."""
_STALLED_SYNC_MS: Final = 50.0
_LATENCY_SHARE: Final = 0.25
"""A write can wait for the sync in progress and for its own, on the leader and on a follower."""
_OTHER_CORES_NOTABLE: Final = 0.4
_SYNCED: Final = [operation.value for operation in Operation if operation in WRITES]

_Run = Mapping[str, Any]
_Server = Mapping[str, Any]


def limits(run: _Run) -> dict[str, Verdict | None]:
    """Return the verdicts on the possible limits, by subject. Those that do not apply are None."""
    strained = _strained(run)
    scope = strained or run
    explains = bool(strained) or not (run.get("thresholds") or "capacity" in run)
    return {
        "core": _core(scope) if strained else None,
        "disk": _disk(scope, is_strained=bool(strained)) if explains else None,
        "generator": _generator(scope),
        "machine": _machine(scope) if explains else None,
        "build": _build(run),
    }


def coverage(run: _Run) -> str:
    """If the run has a limit, state which nodes were not measured, or that none of them was the cause."""
    strained = _strained(run)
    if not strained or "servers" not in run or not (run.get("server") or "").startswith("kvnode"):
        return ""
    servers = strained["servers"]
    if not servers or any(each["cpu"] is None for each in servers):
        return "Not all cores were measured, which needs agent:read and this version of kvnode."
    if len(servers) < (members := servers[0]["members"]):
        return f"Only {len(servers)} of {members} nodes were measured; list all in --http-addr."
    if any(verdict for subject, verdict in limits(run).items() if subject != "build"):
        return ""
    advice = "" if strained["settings"]["rate"] else " More --connections may raise the rate."
    return f"No core or disk was saturated.{advice}"


def node_label(server: _Server) -> str:
    """Return a node's name, with its role if it is the leader."""
    return f"{server['name']} (leader)" if server["leader"] else str(server["name"])


def _strained(run: _Run) -> _Run | None:
    """Return the measurement that ran into a limit: the run itself, or the lowest miss of a search."""
    if "capacity" in run:
        lowest_miss: _Run | None = run["capacity"].get("lowest_miss")
        return lowest_miss
    thresholds = [*map(Threshold.parse, run.get("thresholds", ()))]
    is_sound = (
        run["settings"]["rate"] and not missed_rate(run) and is_within_limits(run, thresholds)
    )
    return None if is_sound else run


def _demand(server: _Server) -> float:
    """Return the share of the time for which a node's event loop had work."""
    return float((server["cpu"] or 0) + (server["cpu_wait"] or 0))


def _is_waiting(process: Mapping[str, Any]) -> bool:
    return (process.get("cpu_wait") or 0) >= WAIT_NOTABLE


def _describe(servers: Sequence[_Server], field: str, number_format: str, template: str) -> str:
    """Name the nodes, and fill the template with the range of one of their figures."""
    figures = sorted(each[field] for each in servers)
    ends = dict.fromkeys(format(figure, number_format) for figure in (figures[0], figures[-1]))
    return f"{', '.join(map(node_label, servers))} {template.format(' to '.join(ends))}"


def _core(run: _Run) -> Verdict | None:
    servers = run.get("servers", ())
    busy = [each for each in servers if _demand(each) >= _SATURATED and not _is_waiting(each)]
    if not busy:
        return None
    text = f"A server's core was a limit: {_describe(busy, 'cpu', '.0%', 'used {} of a core')}."
    advice = "A node serves on one core, so it needs a faster one, not more."
    if len(run["settings"]["addresses"]) < busy[0]["members"]:
        advice += " Spread the connections by listing all nodes in --http-addr."
    return Verdict("warning", text, advice)


def _disk(run: _Run, *, is_strained: bool) -> Verdict | None:
    operations = run["operations"]
    writes = [operations[name] for name in _SYNCED if operations.get(name, {}).get("answered")]
    if not writes:
        return None
    latency = max(writes, key=lambda each: each["answered"])["latency_ms"]
    servers = [each for each in run.get("servers", ()) if each["sync_ms"]]
    advice = "A write waits for the syncs of the leader and a majority. Use disks that sync faster."
    slow = [each for each in servers if _has_slow_syncs(each, latency["p90"])]
    if _delays_commits(slow, servers):
        figures = _describe(slow, "sync_ms", ",.0f", "took {} ms for a sync on average")
        return Verdict("warning", f"The disk was a limit: {figures}.", advice)
    stall_ms = max(_STALLED_SYNC_MS, latency["p99"] * _LATENCY_SHARE)
    stalled = [
        each
        for each in servers
        if stall_ms <= each["longest_sync_above_ms"] <= latency["p99"] and not _is_waiting(each)
    ]
    if is_strained and _delays_commits(stalled, servers):
        figures = _describe(stalled, "longest_sync_above_ms", ",.0f", "took over {} ms for a sync")
        return Verdict("warning", f"The disk stalled: {figures}.", advice)
    return None


def _delays_commits(slow: Sequence[_Server], servers: Sequence[_Server]) -> bool:
    return any(each["leader"] for each in slow) or len(slow) > len(servers) / 2


def _has_slow_syncs(server: _Server, write_ms: float) -> bool:
    """Whether the writes waited for a node's syncs, and those explain their latency or their backlog."""
    is_short_of_cpu = _demand(server) >= _SATURATED or _is_waiting(server)
    slow_ms = _SLOW_SYNC_ON_BUSY_NODE_MS if is_short_of_cpu else _SLOW_SYNC_MS
    explains = server["sync_ms"] >= write_ms * _LATENCY_SHARE or server["disk_busy"] >= _SATURATED
    return bool(slow_ms <= server["sync_ms"] <= write_ms and explains)


def _generator(run: _Run) -> Verdict | None:
    limit = generator_limit(run)
    if not limit:
        return None
    generator = run["generator"]
    has_own_core = generator["cpu"] >= _SATURATED
    advice = "Raise --processes." if has_own_core else "Run it on an idle machine."
    text = f"The load generator was a limit: {limit}."
    return Verdict("warning", text, f"The cluster may be faster. {advice}")


def _machine(run: _Run) -> Verdict | None:
    """Report the processes that waited for a core, and who had it if that is known."""
    waiting = [each for each in run.get("servers", ()) if _is_waiting(each)]
    is_generator_waiting = _is_waiting(run.get("generator", {}))
    template = "waited for a core {} of the time"
    waits = [_describe(waiting, "cpu_wait", ".0%", template)] if waiting else []
    if is_generator_waiting:
        waits.append("the generator " + template.format(f"{run['generator']['cpu_wait']:.0%}"))
    if not waits:
        return None
    figures = "; ".join(waits)
    is_here = is_generator_waiting or any(each["local"] for each in waiting)
    other_cores = _other_cores(run) if is_here else None
    if other_cores is None:
        advice = "Other processes on the same machine took the cores, or a CPU limit withheld them."
        return Verdict("warning", f"A shortage of CPU was a limit: {figures}.", advice)
    machine = run["machine"]
    if other_cores >= _OTHER_CORES_NOTABLE:
        detail = f"They used {other_cores:.1f} of the {machine['cores']} cores of the generator's machine."
        return Verdict("warning", f"Other programs were a limit: {figures}.", detail)
    rivals = (
        "The nodes and the generator" if machine["has_servers"] else "The generator's processes"
    )
    advice = f"{rivals} compete for one machine's {machine['cores']} cores, or have a CPU limit."
    return Verdict("warning", f"A shortage of CPU was a limit: {figures}.", advice)


def _other_cores(run: _Run) -> float | None:
    """Return the usage of other programs on the generator's machine, unless it may have unmeasured nodes."""
    machine, servers = run.get("machine"), run.get("servers", ())
    if not machine:
        return None
    if machine["has_servers"] and (not servers or len(servers) < servers[0]["members"]):
        return None
    nodes = sum(each["process_cpu"] or 0 for each in servers if each["local"])
    return float(machine["busy_cores"] - machine["generator_cores"] - nodes)


def _build(run: _Run) -> Verdict | None:
    names = [each["name"] for each in run.get("servers", ()) if not each["compiled"]]
    if not names:
        return None
    text = f"The build of {', '.join(names)} is not compiled."
    return Verdict("warning", text, "A release's wheel or image is faster.")
