"""Compares the catalogs: every instance, whatever its health, and every node."""

import json
import shlex
from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import replace
from operator import attrgetter

from kvnode.cli.migration.checks import (
    check_findings,
    check_label,
    is_probe,
    may_be_probe,
    registered_checks,
)
from kvnode.cli.migration.features import is_in_mesh
from kvnode.cli.migration.findings import MigrationFinding, difference, not_compared, note, problem
from kvnode.cli.migration.inventory import InstanceRecords, Inventory, KvnodeInventory
from kvnode.cli.migration.pairing import pair_up
from kvnode.cli.migration.records import NODE, SERVICE, Record, compare_records
from kvnode.server.core.catalog.advice import NO_ADDRESS
from kvnode.server.core.store.encoding.catalog import CLUSTER_NODE, CRITICAL, PASSING, WARNING


def service_findings(consul: Inventory, kvnode: Inventory) -> Iterator[MigrationFinding]:
    """Compare the whole catalogs."""
    consul = _without_unknown_types(consul)
    yield from _instances(consul, kvnode)
    yield from _nodes(consul, kvnode)
    yield from _node_checks(consul, kvnode)
    if registered_checks(consul.checks):
        yield not_compared(
            "the TTLs, hosts, headers, thresholds and DeregisterCriticalServiceAfter of agents' checks",
            "Consul does not report them",
        )
    for check in registered_checks(consul.checks):
        if "Type" not in check:
            yield not_compared(
                f"the type of the check {check['CheckID']}", "Consul does not report it"
            )


def address_findings(consul: Inventory, kvnode: KvnodeInventory) -> Iterator[MigrationFinding]:
    """Name the services that rely on their agent's address, but will register at the cluster's address."""
    fronts = [each.settings for each in kvnode.members if each.settings.get("cluster_hosts")]
    if all(settings.get("direct_clients") for settings in fronts):
        return
    without_agent = consul.member_nodes() - kvnode.member_nodes()
    registered = {each.instance for each in kvnode.registrations}
    for theirs in consul.registrations:
        service = theirs.service
        if (
            theirs.node in without_agent
            and service.get("Port")
            and not service.get("Address")
            and not is_in_mesh(service)
            and theirs.instance not in registered
        ):
            yield problem(
                f"the service {theirs.instance.service} cannot be registered at the cluster's address, "
                f"because {NO_ADDRESS}"
            )


def _without_unknown_types(consul: Inventory) -> Inventory:
    """Remove the empty type that an agent reports for a top-level ``check`` in its files.

    On an external node, an empty type is the stored value, so it is still compared.
    """
    members = consul.member_nodes()

    def clean(check: Record) -> Record:
        if check.get("Type") or check["Node"] not in members:
            return check
        return {name: value for name, value in check.items() if name != "Type"}

    return replace(
        consul,
        checks=[*map(clean, consul.checks)],
        registrations=[
            each._replace(checks=[*map(clean, each.checks)]) for each in consul.registrations
        ],
    )


def external_service_findings(consul: Inventory, kvnode: Inventory) -> Iterator[MigrationFinding]:
    """Compare the nodes that the snapshot copies, which do not depend on running agents."""
    yield from service_findings(_external_part(consul), _external_part(kvnode))
    yield not_compared("the services of agents", "they belong to --phase services")


def _external_part(inventory: Inventory) -> Inventory:
    members = inventory.member_nodes() | {CLUSTER_NODE}
    return replace(
        inventory,
        nodes={name: node for name, node in inventory.nodes.items() if name not in members},
        checks=[check for check in inventory.checks if check["Node"] not in members],
        registrations=[each for each in inventory.registrations if each.node not in members],
    )


def _instances(consul: Inventory, kvnode: Inventory) -> Iterator[MigrationFinding]:
    pairs, missing, added = pair_up(
        [each for each in consul.registrations if not is_in_mesh(each.service)],
        kvnode.registrations,
        attrgetter("instance", "service_id", "node"),
        attrgetter("instance", "service_id"),
        attrgetter("instance", "node"),
        attrgetter("instance"),
    )
    for theirs in missing:
        yield problem(_lost(theirs))
    for ours in added:
        message = f"{ours.instance} is {ours.status} only in kvnode, {_removal_advice(ours)}"
        yield difference(message, blocks=ours.status != CRITICAL)
    id_counts = Counter(each.service_id for each in consul.registrations)
    without_agent = consul.member_nodes() - kvnode.member_nodes()
    for theirs, ours in pairs:
        label = str(theirs.instance)
        yield from _placement(theirs, ours, is_id_shared=id_counts[theirs.service_id] > 1)
        yield from _health(theirs, ours)
        yield from compare_records(label, _service(theirs), _service(ours), SERVICE)
        yield from check_findings(label, _own_checks(theirs), _own_checks(ours))
        if ours.node in without_agent and _own_checks(theirs):
            yield problem(f"no agent runs the checks of {label} in kvnode, {_removal_advice(ours)}")
        if theirs.node != ours.node:
            yield from _node_filters(theirs, consul, kvnode.nodes.get(ours.node, {}))


def _lost(theirs: InstanceRecords) -> str:
    instance = theirs.instance
    if theirs.status == PASSING:
        return f"{instance} is passing only in Consul"
    if theirs.status == WARNING:
        return (
            f"{instance} is served with a warning in Consul, but is missing or critical in kvnode"
        )
    state = "in maintenance" if theirs.is_in_maintenance else "critical"
    return f"{instance} is {state} in Consul, but is missing in kvnode"


def _placement(
    theirs: InstanceRecords, ours: InstanceRecords, *, is_id_shared: bool
) -> Iterator[MigrationFinding]:
    if ours.node not in (CLUSTER_NODE, theirs.node):
        # Rules for nodes could hide it from its readers, and it would fail together with that node.
        yield problem(
            f"{ours.instance} must be registered through the cluster's address, with an Address and "
            f"without a check of localhost, but kvnode has it {_removal_advice(ours)}"
        )
    if theirs.service_id != ours.service_id:
        must_differ = is_id_shared and ours.node == CLUSTER_NODE
        yield difference(
            f"{ours.instance} has the ID {theirs.service_id} in Consul, but {ours.service_id} in kvnode",
            blocks=not must_differ,
        )


def _health(theirs: InstanceRecords, ours: InstanceRecords) -> Iterator[MigrationFinding]:
    if theirs.is_in_maintenance != ours.is_in_maintenance:
        cluster = "Consul" if theirs.is_in_maintenance else "kvnode"
        yield problem(f"{ours.instance} is in maintenance only in {cluster}")
    elif theirs.status != ours.status:
        if theirs.status == PASSING or ours.status == CRITICAL:
            yield problem(_lost(theirs))
        else:
            yield problem(
                f"{ours.instance} is {ours.status} only in kvnode, {_removal_advice(ours)}"
            )


def _removal_advice(record: InstanceRecords) -> str:
    """Name a record and a command that removes it. Unlike the agent's route, it works at any server."""
    body = shlex.quote(json.dumps({"Node": record.node, "ServiceID": record.service_id}))
    return (
        f"on the node {record.node} with the ID {record.service_id}; to remove it, run: curl -X PUT "
        f'-H "X-Consul-Token: $CONSUL_HTTP_TOKEN" -d {body} "$KVNODE_HTTP_ADDR/v1/catalog/deregister"'
    )


def _own_checks(registration: InstanceRecords) -> list[Record]:
    return registered_checks(check for check in registration.checks if check["ServiceID"])


def _service(registration: InstanceRecords) -> Record:
    address = {"Address": registration.instance.address, "Port": registration.instance.port}
    return _without_implied_addresses(registration.service, address)


def _without_implied_addresses(record: Record, address: object) -> Record:
    """Remove the tagged addresses that an agent adds as copies of the record's own address."""
    tagged = {
        tag: value
        for tag, value in (record.get("TaggedAddresses") or {}).items()
        if value != address or not tag.startswith(("lan", "wan"))
    }
    return {**record, "TaggedAddresses": tagged}


def _node_filters(
    theirs: InstanceRecords, consul: Inventory, new_node: Record
) -> Iterator[MigrationFinding]:
    """Find the prepared queries that select a moved instance by the metadata of its old node."""
    before = consul.nodes.get(theirs.node, {}).get("Meta") or {}
    after = new_node.get("Meta") or {}
    for label, query in consul.queries.values():
        service = query["Service"]["Service"]
        wanted = (query["Service"].get("NodeMeta") or {}).items()
        may_apply = service.lower() == theirs.instance.service.lower() or "${" in service
        if may_apply and wanted <= before.items() and not wanted <= after.items():
            yield problem(f"{label} selects {theirs.instance} by NodeMeta that it lacks in kvnode")


def _nodes(consul: Inventory, kvnode: Inventory) -> Iterator[MigrationFinding]:
    members = consul.member_nodes()
    hosts = {each.node for each in consul.registrations}
    for name, theirs in consul.nodes.items():
        label = f"the node {name}"
        ours = kvnode.nodes.get(name)
        if ours is None:
            message = f"{label} is only in Consul, with its DNS name and metadata"
            yield difference(message, blocks=name not in members)
            continue
        # A new server may have the name of Consul's, although it runs elsewhere.
        exceptions = NODE._replace(noted=("*",)) if name in members and name not in hosts else NODE
        yield from compare_records(
            label,
            _without_implied_addresses(theirs, theirs["Address"]),
            _without_implied_addresses(ours, ours["Address"]),
            exceptions,
        )
    for name in kvnode.nodes.keys() - consul.nodes.keys() - kvnode.member_nodes() - {CLUSTER_NODE}:
        yield note(f"the node {name} is only in kvnode")


def _node_checks(consul: Inventory, kvnode: Inventory) -> Iterator[MigrationFinding]:
    theirs = _checks_by_node(consul)
    ours = _checks_by_node(kvnode)
    hosts = {each.node for each in consul.registrations}
    in_cluster = {
        check["CheckID"]: is_probe(check)
        for check in kvnode.checks
        if check["Node"] == CLUSTER_NODE
    }
    for name in consul.nodes:
        owner = f"the node {name}"
        if name in kvnode.nodes:
            yield from check_findings(owner, theirs[name], ours[name])
            continue
        for check in theirs[name]:
            label = check_label(check, owner)
            if in_cluster.get(check["CheckID"]) in (is_probe(check), may_be_probe(check)):
                yield note(
                    f"{label} belongs to the cluster in kvnode, where it fails no other service"
                )
            else:
                is_needed = name in hosts or not is_probe(check)
                yield difference(f"{label} is only in Consul", blocks=is_needed)


def _checks_by_node(inventory: Inventory) -> defaultdict[str, list[Record]]:
    checks = defaultdict(list)
    for check in registered_checks(inventory.checks):
        if not check["ServiceID"]:
            checks[check["Node"]].append(check)
    return checks
