"""Parses and validates the bodies of registration requests, as Consul does.

``field_rules`` lists the accepted fields. An unsupported feature is rejected with an error that names
it, never silently ignored. The public functions raise ``InvalidDefinition`` for an invalid request.
"""

import ipaddress
import re
from typing import Any, Final

from kvnode.common import limits
from kvnode.common.gocompat.go_json import JsonFields, load
from kvnode.common.gocompat.go_text import parse_duration_ns
from kvnode.server.core.catalog import field_rules as known
from kvnode.server.core.catalog.check_kinds import (
    KINDS,
    target_types,
)
from kvnode.server.core.catalog.errors import InvalidDefinition, RejectedDefinition
from kvnode.server.core.catalog.field_rules import FieldChecker
from kvnode.server.core.catalog.validation import (
    WEIGHT_MAX,
    effective_weights,
    encoded_size,
    validate,
)
from kvnode.server.core.store.commands.catalog import Deregister, Register
from kvnode.server.core.store.encoding.catalog import (
    CLUSTER_NODE,
    CRITICAL,
    MEMBER_SERVICE,
    NO_DEFINITION,
    PASSING,
    WARNING,
    Check,
    CheckDefinition,
    Node,
    Pairs,
    Record,
    Service,
    fold,
    is_membership_check,
)

STATUSES: Final = (PASSING, WARNING, CRITICAL)
OUTPUT_MAX: Final = 4096
"""The number of bytes to which long check output is truncated."""
_UUID: Final = re.compile(r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}").fullmatch
_REMOVES_NODE: Final = "remove the whole node; set ServiceID or CheckID, or omit the field"
_INTERVAL: Final = "Invalid check: Interval must be > 0 for Script, HTTP, or TCP checks"


def _object_fields(
    fields: FieldChecker, value: Any, rules: known.FieldRules, where: str = ""
) -> JsonFields:
    """Check the fields of an object, and remove the underscores from their names.

    Raises:
        ValueError: The value is not an object, or a field is misspelled.
        InvalidDefinition: A field is not supported.
    """
    fields.check(value, rules)
    if isinstance(value, dict):
        value = {name.replace("_", ""): item for name, item in value.items()}
    return JsonFields(value, where, "struct")


class _Decoding:
    """Context manager that translates a ``ValueError`` into Consul's error for a malformed body."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, ValueError):
            raise InvalidDefinition(f"Request decode failed: {error}") from error


# -- agent API ------------------------------------------------------------------------------------


def agent_service(body: bytes, node: str, *, replace_checks: bool) -> Register:
    """Parse the body of ``PUT /v1/agent/service/register``; see ``service_registration``."""
    with _Decoding():
        document = load(body)
    return service_registration(document, node, replace_checks=replace_checks)


def service_registration(document: Any, node: str, *, replace_checks: bool) -> Register:
    """Build the command for a decoded service definition from a request or a configuration file.

    Raises:
        InvalidDefinition: The definition is invalid.
    """
    fields = FieldChecker()
    with _Decoding():
        parsed = _object_fields(fields, with_single_port(document), known.SERVICE)
        name = parsed.text("Name")
        service = _service(fields, parsed, node, parsed.text("ID") or name, name)
        raw = [parsed.get("Check"), *(parsed.typed("Checks", list, "[]structs.Checks") or ())]
        raw = [item for item in raw if item]
        limits.REQUEST_CHECKS.check(len(raw))
        check_fields = [_object_fields(fields, item, known.CHECK, ".Checks") for item in raw]
        definitions = [_definition(item) for item in check_fields]
    if not name:
        raise InvalidDefinition("Missing service name")
    if _is_wildcard(service.address):
        raise InvalidDefinition("Invalid service address")
    _check_weights(service)
    if fold(service.service_id) == fold(MEMBER_SERVICE):
        raise InvalidDefinition(
            f'Invalid service: the ID "{MEMBER_SERVICE}" is reserved for the cluster'
        )
    check_limits(service)  # before its name and ID are copied into the checks
    service = _with_default_addresses(service)
    checks = []
    for number, (item, definition) in enumerate(zip(check_fields, definitions, strict=True), 1):
        suffix = f":{number}" if len(check_fields) > 1 else ""
        check = _check(item, definition, node, f"service:{service.service_id}{suffix}")
        if not check.name:
            check = check._replace(name=f"Service '{service.name}' check")
        checks.append(check)
    if any(check.status not in STATUSES for check in checks):  # Consul reports other errors first
        raise InvalidDefinition("Status for checks must 'passing', 'warning', 'critical'")
    attached = tuple(_agent_check(check, service.service_id) for check in checks)
    return Register(
        node, service=service, checks=attached, keep_status=True, replace_checks=replace_checks
    )


def agent_check(body: bytes, node: str) -> Register:
    """Parse the body of ``PUT /v1/agent/check/register``; see ``check_registration``."""
    with _Decoding():
        document = load(body)
    return check_registration(document, node)


def check_registration(document: Any, node: str) -> Register:
    """Build the command for a decoded check definition from a request or a configuration file.

    Raises:
        InvalidDefinition: The definition is invalid.
    """
    fields = FieldChecker()
    with _Decoding():
        parsed = _object_fields(fields, document, known.CHECK)
        definition = _definition(parsed)
        name, status = parsed.text("Name"), parsed.text("Status")
        service_id = parsed.text("ServiceID")
    if not name:
        raise InvalidDefinition("Missing check name")
    if status and status not in STATUSES:
        raise InvalidDefinition("Bad check status")
    check = _agent_check(_check(parsed, definition, node, name), service_id)
    return Register(node, checks=(check,), keep_status=definition.ttl_ns > 0)


def _agent_check(check: Check, service_id: str) -> Check:
    """Attach a check of this agent to its service, if it has one, and validate it."""
    if is_membership_check(check.check_id):
        raise InvalidDefinition(
            f'Invalid check: the ID "{check.check_id}" is reserved for the cluster'
        )
    check = check._replace(service_id=service_id)
    check_limits(check)
    return check


def status_update(body: bytes) -> tuple[str, str]:
    """Parse the body of ``PUT /v1/agent/check/update/<id>``, and return the status and output."""
    fields = FieldChecker()
    with _Decoding():
        parsed = _object_fields(fields, load(body), known.STATUS)
        status, output = parsed.text("Status"), parsed.text("Output")
    if status not in STATUSES:
        raise InvalidDefinition(f"Invalid check status: '{status}'")
    return status, truncate_output(output)


def truncate_output(output: str) -> str:
    """Truncate the output of a check to ``OUTPUT_MAX`` bytes, and append a note if it was longer."""
    encoded = output.encode("utf-8", "replace")
    if len(encoded) <= OUTPUT_MAX:
        return output
    kept = encoded[:OUTPUT_MAX].decode("utf-8", "ignore")
    return f"{kept} ... (captured {OUTPUT_MAX} of {len(encoded)} bytes)"


def _check(members: JsonFields, definition: CheckDefinition, node: str, default_id: str) -> Check:
    with _Decoding():
        check_id = members.text("CheckID") or members.text("ID") or default_id
        name, notes = members.text("Name"), members.text("Notes")
        status = members.text("Status") or CRITICAL
        passing, warning, critical = [max(0, members.integer(name)) for name in known.THRESHOLDS]
        output_max = members.integer("OutputMaxSize")
    kind = _kind(definition)
    if output_max < 0:
        raise InvalidDefinition("Invalid check: MaxOutputMaxSize must be positive")
    if warning > critical:
        raise InvalidDefinition(
            "Invalid check: FailuresBeforeWarning can't be higher than FailuresBeforeCritical"
        )
    if kind == "ttl":  # the client reports the status, so probe settings do not apply
        definition = CheckDefinition(
            deregister_ns=definition.deregister_ns, ttl_ns=definition.ttl_ns
        )
    else:
        # A threshold of 1 is the default, so it is stored like an absent one.
        definition = definition._replace(
            success_before_passing=passing if passing > 1 else 0,
            failures_before_warning=warning if warning < critical else 0,
            failures_before_critical=critical if critical > 1 else 0,
        )
    return Check(
        node, check_id, name, status, notes, "", type=kind, definition=definition, is_local=True
    )


def _kind(definition: CheckDefinition) -> str:
    """Return the type of an agent's check, or raise an ``InvalidDefinition`` if its fields conflict."""
    kinds = target_types(definition)
    if definition.interval_ns and definition.ttl_ns:
        raise InvalidDefinition("Invalid check: Interval and TTL cannot both be specified")
    if kinds and kinds != ["alias"] and not definition.interval_ns:
        raise InvalidDefinition(_INTERVAL)
    # Released versions accept HTTP together with TCP, and use HTTP.
    if len(kinds) > 1 and kinds != ["http", "tcp"]:
        raise InvalidDefinition(
            f"Invalid check: it can have only one type, but has fields for {' and '.join(kinds)}",
        )
    if kinds == ["alias"] and definition.ttl_ns:
        raise InvalidDefinition("Invalid check: TTL must be not be set for Alias checks")  # sic
    if not kinds and not definition.ttl_ns:
        raise InvalidDefinition("Invalid check: TTL must be > 0 for TTL checks")
    return kinds[0] if kinds else "ttl"


def _kind_fields(members: JsonFields, is_local: bool) -> dict[str, Any]:
    """Return the targets that are set and their flags, as fields of ``CheckDefinition``.

    A flag without its target is dropped, except ``TCPUseTLS``.
    """
    fields: dict[str, Any] = {"tcp_use_tls": members.boolean("TCPUseTLS")}
    for kind in KINDS:
        targets = {field: members.text(name) for name, field in kind.targets.items()}
        if any(targets.values()):
            fields.update(targets)
            for name, field in kind.flags.items():
                is_omitted = is_local and members.get(name) is None
                fields[field] = kind.flag_default if is_omitted else members.boolean(name)
    return fields


def _definition(members: JsonFields, *, is_local: bool = True) -> CheckDefinition:
    kind_fields = _kind_fields(members, is_local)
    headers = _map(members, "Header", "map[string][]string")
    return CheckDefinition(
        method=members.text("Method"),
        header=tuple(
            [
                (name, JsonFields({"v": values}, ".Header", "").texts("v", "string"))
                for name, values in sorted(headers.items())
            ]
        ),
        body=members.text("Body"),
        tls_skip_verify=members.boolean("TLSSkipVerify"),
        interval_ns=_duration_ns(members, "Interval"),
        timeout_ns=_duration_ns(members, "Timeout"),
        deregister_ns=_duration_ns(members, "DeregisterCriticalServiceAfter"),
        ttl_ns=_duration_ns(members, "TTL"),
        disable_redirects=members.boolean("DisableRedirects"),
        tls_server_name=members.text("TLSServerName"),
        **kind_fields,
    )


def _check_weights(service: Service) -> None:
    passing, warning = service.weights
    if passing < 1:
        raise InvalidDefinition("Invalid Weights: Passing must be greater than 0")
    if warning < 0:
        raise InvalidDefinition("Invalid Weights: Warning must be greater or equal than 0")
    if max(passing, warning) > WEIGHT_MAX:
        raise InvalidDefinition("Invalid Weights: DNS Weight must be between 0 and 65535")


# -- catalog API ----------------------------------------------------------------------------------


def catalog_registration(body: bytes, datacenter: str) -> Register:
    """Parse the body of ``PUT /v1/catalog/register``."""
    fields = FieldChecker()
    with _Decoding():
        parsed = _object_fields(fields, load(body), known.CATALOG)
        node = _node(parsed)
        is_other_datacenter = parsed.text("Datacenter").lower() not in ("", datacenter.lower())
        skip = parsed.boolean("SkipNodeUpdate")
        service = _catalog_service(fields, parsed, node.name)
        raw = [*(parsed.typed("Checks", list, "[]structs.Checks") or ()), parsed.get("Check")]
        raw = [item for item in raw if item is not None]
        limits.REQUEST_CHECKS.check(len(raw))
        checks = [
            _catalog_check(
                fields, _object_fields(fields, item, known.CATALOG_CHECK, ".Check"), node
            )
            for item in raw
        ]
    if is_other_datacenter:
        raise RejectedDefinition("No path to datacenter")
    if not node.name:
        raise RejectedDefinition("Must provide node")
    if not node.address and not skip:
        raise RejectedDefinition("Must provide address if SkipNodeUpdate is not set")
    _check_node_id(node)
    check_limits(node)
    if service is not None:
        _check_catalog_service(service)
        check_limits(service)
    for check in checks:
        if check.node != node.name:
            raise RejectedDefinition(f'check node "{check.node}" does not match node "{node.name}"')
        if not check.check_id:
            raise RejectedDefinition("failed inserting check: Must provide a check name or id")
        check_limits(check)
    if node.name == CLUSTER_NODE and (service.address if service is not None else checks):
        skip = True  # the route requires the node's address, but this registration does not use it
    return Register(node.name, node, service, tuple(checks), skip_node_update=skip)


def _node(members: JsonFields, meta: str = "NodeMeta") -> Node:
    return Node(
        members.text("ID"),
        members.text("Node"),
        members.text("Address"),
        _pairs(members, "TaggedAddresses"),
        _pairs(members, meta),
    )


def _check_node_id(node: Node) -> None:
    if node.node_id and len(node.node_id) != 36:
        raise RejectedDefinition("Bad node ID: uuid string is wrong length")
    if node.node_id and not _UUID(node.node_id):
        raise RejectedDefinition("Bad node ID: uuid is improperly formatted")


def _catalog_service(fields: FieldChecker, members: JsonFields, node: str) -> Service | None:
    value = members.get("Service")
    if value is None:
        return None
    inner = _object_fields(fields, with_single_port(value), known.CATALOG_SERVICE, ".Service")
    name = inner.text("Service")
    service = _service(fields, inner, node, inner.text("ID") or name, name)
    weights = effective_weights(service)
    return service if weights == service.weights else service._replace(weights=weights)


def _check_catalog_service(service: Service) -> None:
    if service.service_id and not service.name:
        raise RejectedDefinition("Must provide service name with ID")
    if _is_wildcard(service.address):
        raise RejectedDefinition("Invalid service address")
    if not service.name:
        raise RejectedDefinition("Must provide service name")


def _catalog_check(fields: FieldChecker, members: JsonFields, node: Node) -> Check:
    name = members.text("Name")
    definition, kind = NO_DEFINITION, ""
    if (given := members.get("Definition")) is not None:
        parsed = _object_fields(fields, given, known.CATALOG_DEFINITION, ".Definition")
        definition = _definition(parsed, is_local=False)
        kind = next(iter(target_types(definition)), "")
    check = Check(
        members.text("Node") or node.name,
        members.text("CheckID") or name,
        name,
        members.text("Status") or CRITICAL,
        members.text("Notes"),
        members.text("Output"),
        members.text("ServiceID"),
        type=members.text("Type") or kind,
        definition=definition,
    )
    # Consul's catalog stores the whole output, so it is truncated only if the check would be rejected.
    truncated = truncate_output(check.output)
    if truncated != check.output and encoded_size(check) > limits.CATALOG_RECORD.maximum:
        return check._replace(output=truncated)
    return check


def catalog_deregistration(body: bytes, datacenter: str) -> Deregister:
    """Parse the body of ``PUT /v1/catalog/deregister``."""
    fields = FieldChecker()
    with _Decoding():
        document = load(body)
        parsed = _object_fields(fields, document, known.DEREGISTRATION)
        command = Deregister(parsed.text("Node"), parsed.text("ServiceID"), parsed.text("CheckID"))
        is_other_datacenter = parsed.text("Datacenter").lower() not in ("", datacenter.lower())
        parsed.text("Address")
        if command.node and not (command.service_id or command.check_id):
            known.reject_unknown(document, known.DEREGISTRATION, datacenter, _REMOVES_NODE)
            # Outside a node's record, an ID is probably that of a service.
            node_id = parsed.text("ID")
            if node_id and (parsed.get("Address") is None or not _UUID(node_id)):
                raise ValueError(f'json: unknown field "ID" - ignoring it would {_REMOVES_NODE}')
    if is_other_datacenter:
        raise RejectedDefinition("No path to datacenter")
    if not command.node:
        raise RejectedDefinition("Must provide node")
    return command


# -- transactions ---------------------------------------------------------------------------------


def txn_record(fields: FieldChecker, kind: str, operation: JsonFields) -> tuple[Record, int]:
    """Parse the node, service or check of an operation. Return it with its ModifyIndex.

    Raises:
        ValueError, InvalidDefinition: The record is malformed or uses an unsupported field.
    """
    value = operation.get(kind)
    if kind == "Node":
        parsed = _object_fields(fields, value, known.TXN_NODE, ".Node")
        return _node(parsed, "Meta"), parsed.uint("ModifyIndex")
    node = operation.text("Node")
    if kind == "Service":
        parsed = _object_fields(fields, with_single_port(value), known.CATALOG_SERVICE, ".Service")
        name = parsed.text("Service")
        service = _service(fields, parsed, node, parsed.text("ID"), name)
        return service._replace(weights=effective_weights(service)), parsed.uint("ModifyIndex")
    parsed = _object_fields(fields, value, known.CATALOG_CHECK, ".Check")
    check = _catalog_check(fields, parsed, Node("", "", ""))._replace(type="")  # as in Consul
    return check, parsed.uint("ModifyIndex")


def check_txn_record(record: Record) -> Record:
    """Validate a record that a transaction sets or deletes, and fill in its defaults.

    Raises:
        InvalidDefinition: Consul would reject the record.
    """
    match record:
        case Node():
            if not record.name:
                raise RejectedDefinition("Must provide node")
            _check_node_id(record)
        case Service():
            record = record._replace(service_id=record.service_id or record.name)
            _check_catalog_service(record)
        case Check():
            pass
    return record


# -- shared helpers -------------------------------------------------------------------------------


def check_limits(record: Record) -> None:
    """Raise an ``InvalidDefinition`` if a record exceeds a limit or misuses a reserved ID."""
    try:
        validate(record)
    except ValueError as error:
        raise InvalidDefinition(f"Invalid {type(record).__name__.lower()}: {error}") from error


def with_single_port(service: Any) -> Any:
    """Replace a service's ``Ports`` with ``Port`` if the list has one entry. The port's name is dropped.

    Consul's responses have both fields, so ``Port`` may repeat the number. Any other service is returned
    unchanged, and its ``Ports`` are unsupported.

    Raises:
        ValueError: The entry is malformed, or differs from ``Port``.
    """
    if not isinstance(service, dict):
        return service
    members = JsonFields(service, "", "struct")
    ports = members.get("Ports")
    if not isinstance(ports, list) or len(ports) != 1:
        return service
    port = JsonFields(ports[0], ".Ports", "structs.ServicePort").integer("Port")
    if not port:
        raise ValueError("the entry of Ports has no Port")
    if (plain := members.integer("Port")) not in (0, port):
        raise ValueError(
            f"Port ({plain}) and the entry of Ports ({port}) differ; remove one of them"
        )
    others = {name: item for name, item in service.items() if name.lower() not in ("port", "ports")}
    return {**others, "Port": port}


def _service(
    fields: FieldChecker, members: JsonFields, node: str, service_id: str, name: str
) -> Service:
    weights = members.get("Weights")
    weight_fields = _object_fields(fields, weights, known.WEIGHTS, ".Weights")
    tagged = _map(members, "TaggedAddresses", "map[string]structs.ServiceAddress")
    addresses = []
    for kind, value in sorted(tagged.items()):
        address = _object_fields(fields, value, known.ADDRESS, ".TaggedAddresses")
        addresses.append((kind, address.text("Address"), address.integer("Port")))
    return Service(
        node,
        service_id,
        name,
        members.texts("Tags", "string"),
        members.text("Address"),
        tuple(addresses),
        _pairs(members, "Meta"),
        members.integer("Port"),
        (1, 1)
        if weights is None
        else (weight_fields.integer("Passing"), weight_fields.integer("Warning")),
        members.boolean("EnableTagOverride"),
    )


def _map(members: JsonFields, name: str, go_type: str) -> dict[str, Any]:
    entries: dict[str, Any] | None = members.typed(name, dict, go_type)
    if entries is None:
        return {}
    limits.MAP_ENTRIES.check(len(entries))
    return entries


def _pairs(members: JsonFields, name: str) -> Pairs:
    given = _map(members, name, "map[string]string")
    if all(isinstance(text, str) and text.isascii() for text in given.values()):
        return tuple(sorted(given.items()))
    inner = {key: JsonFields({key: text}, f".{name}", "").text(key) for key, text in given.items()}
    return tuple(sorted(inner.items()))


def _duration_ns(members: JsonFields, name: str) -> int:
    """Parse a Go duration string or a number of nanoseconds. A negative duration becomes 0."""
    value = members.get(name)
    if value is None or value == "":
        return 0
    if isinstance(value, str):
        return max(0, parse_duration_ns(value))
    return max(0, members.integer(name))


def _with_default_addresses(service: Service) -> Service:
    """Add the default LAN and WAN tagged addresses for a service's IP address, as Consul's agents do."""
    try:
        version = ipaddress.ip_address(service.address).version
    except ValueError:
        return service
    tagged = {item[0]: item for item in service.tagged_addresses}
    for kind in (f"lan_ipv{version}", f"wan_ipv{version}"):
        tagged.setdefault(kind, (kind, service.address, service.port))
    return service._replace(tagged_addresses=tuple(sorted(tagged.values())))


def _is_wildcard(address: str) -> bool:
    """Whether an address is a wildcard such as ``0.0.0.0``, which clients cannot connect to."""
    try:  # parsing is slow, and most addresses are ruled out by their first character
        return address.startswith(("0", ":")) and ipaddress.ip_address(address).is_unspecified
    except ValueError:
        return False


def targets_member_record(command: Deregister) -> bool:
    """Whether a deregistration targets the built-in service or check of a cluster member.

    The agent API ignores such a request, as in Consul, whose agents do not manage these records.
    """
    return fold(command.service_id) == b"consul" or is_membership_check(command.check_id)
