"""Compares the inventories of Consul and kvnode, subject by subject."""

from collections.abc import Iterable, Iterator, Mapping
from enum import StrEnum
from itertools import chain
from typing import Final

from kvnode.cli.migration.data import DataComparison
from kvnode.cli.migration.features import feature_findings
from kvnode.cli.migration.findings import Level, MigrationFinding, not_compared, problem
from kvnode.cli.migration.inventory import ConsulInventory, KvnodeInventory
from kvnode.cli.migration.policies import policy_problems
from kvnode.cli.migration.services import (
    address_findings,
    external_service_findings,
    service_findings,
)
from kvnode.cli.migration.settings import setting_findings


class Phase(StrEnum):
    """The values of ``--phase``."""

    all = "all"
    services = "services"
    """While Consul's agents and their clients still run."""
    data = "data"
    """After Consul's client agents have stopped."""


class Subject(StrEnum):
    """The parts of the comparison, in the order of the report."""

    features = "features"
    settings = "settings"
    policies = "policies"
    sessions = "sessions"
    services = "services"
    keys = "keys"
    locks = "locks"
    acls = "acls"
    queries = "queries"
    indexes = "indexes"


_RESTORE_AGAIN: Final = (
    "Block writes to Consul, then save and restore again, unless clients have already switched."
)
REMEDIES: Final = {
    Subject.features: "kvnode lacks these. If no client needs them, pass --ignore features.",
    Subject.settings: "Change kvnode's configuration to match.",
    Subject.policies: "Change the policies in Consul, because the restore replaces kvnode's.",
    Subject.sessions: "Stop the holders before the switch, and start them afterwards.",
    Subject.services: "Register the same instances in both clusters, with the same IDs and checks.",
    Subject.keys: _RESTORE_AGAIN,
    Subject.locks: _RESTORE_AGAIN,
    Subject.acls: _RESTORE_AGAIN,
    Subject.queries: _RESTORE_AGAIN,
    Subject.indexes: _RESTORE_AGAIN,
}


Findings = Mapping[Subject, set[MigrationFinding]]
OTHER_PHASE: Final = not_compared("everything", "it belongs to the other --phase")


def compare_clusters(
    consul: ConsulInventory, kvnode: KvnodeInventory, phase: Phase = Phase.all
) -> Findings:
    """Return the findings of every subject."""
    findings: dict[Subject, Iterable[MigrationFinding]] = {
        subject: [OTHER_PHASE] for subject in Subject
    }
    if phase is not Phase.data:
        findings |= {
            Subject.features: feature_findings(consul),
            Subject.settings: setting_findings(consul, kvnode),
            Subject.policies: map(problem, policy_problems(consul, kvnode)),
            Subject.services: chain(
                service_findings(consul, kvnode), address_findings(consul, kvnode)
            ),
        }
    if phase is not Phase.services:
        data = DataComparison(consul, kvnode)
        findings |= {
            Subject.sessions: data.sessions(),
            Subject.keys: data.keys(),
            Subject.locks: data.locks(),
            Subject.acls: data.acls(),
            Subject.queries: data.queries(),
            Subject.indexes: data.indexes(),
        }
    if phase is Phase.data:
        findings[Subject.services] = external_service_findings(consul, kvnode)
        findings[Subject.sessions] = chain(findings[Subject.sessions], _running_agents(consul))
    return {subject: set(each) for subject, each in findings.items()}


def messages(findings: Findings, level: Level) -> dict[Subject, list[str]]:
    """Return the sorted messages of one level, for every subject."""
    return {
        subject: sorted(finding.message for finding in each if finding.level is level)
        for subject, each in findings.items()
    }


def _running_agents(consul: ConsulInventory) -> Iterator[MigrationFinding]:
    for name in consul.client_agents & consul.running_members:
        yield problem(f"the client agent {name} still runs, so its clients can write to Consul")
