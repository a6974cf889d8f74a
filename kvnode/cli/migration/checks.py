"""Compares the health checks of one instance or node."""

import re
from collections.abc import Iterable, Iterator
from operator import itemgetter
from typing import Final

from kvnode.cli.migration.findings import MigrationFinding, difference, note, problem
from kvnode.cli.migration.inventory import MAINTENANCE_CHECKS
from kvnode.cli.migration.pairing import pair_up
from kvnode.cli.migration.records import CHECK, Record, compare_records
from kvnode.server.core.store.encoding.catalog import is_membership_check

_LOCAL_TYPES: Final = ("script", "docker", "os_service", "alias")
"""The probes that servers cannot run for another host, so that any other probe may replace them."""
_TARGET: Final = re.compile(r"(?:HTTP (\w+ \w+)://|TCP connect )(?:\[\S*?\]|[^:/\s]*)(\S*): ")
"""Finds the method, scheme, port and path in a probe's output. The host may have been localhost."""


def registered_checks(checks: Iterable[Record]) -> list[Record]:
    """Return the checks that are not built in."""
    return [
        check
        for check in checks
        if not is_membership_check(check["CheckID"])
        and not check["CheckID"].startswith(MAINTENANCE_CHECKS)
    ]


def may_be_probe(check: Record) -> bool:
    """Whether a check is a probe, or its type is unknown."""
    return "Type" not in check or is_probe(check)


def is_probe(check: Record) -> bool:
    """Whether the cluster runs a check. Clients update the others, by their IDs."""
    return check.get("Type", "") not in ("", "ttl")


def check_label(check: Record, owner: str) -> str:
    """Name a check in the report."""
    kind = f"{check['Type']} " if check.get("Type") else ""
    return f"the {kind}check {check['CheckID']} of {owner}"


def check_findings(
    owner: str, consul: list[Record], kvnode: list[Record]
) -> Iterator[MigrationFinding]:
    """Require a counterpart for each check. Only a probe may have another ID."""
    pairs, missing, added = pair_up(
        consul,
        kvnode,
        lambda check: (check["CheckID"], check.get("Type"), _target(check)),
        lambda check: (check["Type"], _target(check)) if is_probe(check) else check["CheckID"],
        lambda check: check["Type"] if is_probe(check) else check["CheckID"],
        itemgetter("CheckID"),
        lambda check: is_probe(check) or check["CheckID"],
    )
    for check in missing:
        yield problem(f"{check_label(check, owner)} is only in Consul")
    for check in added:  # no client would send the heartbeats of a TTL check
        message = f"{check_label(check, owner)} is only in kvnode"
        yield difference(message, blocks=not is_probe(check))
    for theirs, ours in pairs:
        yield from _compare(check_label(theirs, owner), theirs, ours)


def _compare(label: str, theirs: Record, ours: Record) -> Iterator[MigrationFinding]:
    if theirs.get("Type") in _LOCAL_TYPES and is_probe(ours) and theirs["Type"] != ours["Type"]:
        yield note(f"{label} is replaced by the {ours['Type']} check {ours['CheckID']}")
        return
    if ours.get("Type") == "script":
        advice = (
            "relax it for the script, as with ProtectProc=default (docs/migrating/consul-agents.md)"
        )
        yield note(f"{label} may run in the sandbox of kvnode's systemd unit; {advice}")
    unreported = [name for name in ("Type", "Interval", "Timeout") if name not in theirs]
    exceptions = CHECK._replace(
        excluded=(*CHECK.excluded, *unreported), noted=(*CHECK.noted, "CheckID")
    )
    yield from compare_records(label, theirs, ours, exceptions)
    if _target(theirs) and _target(ours) and _target(theirs) != _target(ours):
        yield problem(f"{label} probes another port or URL in kvnode; see its Output")


def _target(check: Record) -> tuple[str, ...]:
    """Return a probe's target, or nothing if its output does not show it. A URL may contain a secret."""
    match = _TARGET.match(re.sub(r"//[^/\s]*@", "//", check["Output"]))
    return match.groups("") if match and may_be_probe(check) else ()
