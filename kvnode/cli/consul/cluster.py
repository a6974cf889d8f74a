"""``consul members`` and ``consul operator``."""

import re
from collections.abc import Callable, Mapping
from typing import Any, Final

from kvnode.cli.consul.api import Api
from kvnode.cli.consul.flags import ConsulCommand, Line
from kvnode.cli.consul.text import go_json, print_lines, print_table
from kvnode.cli.streams import print_failure
from kvnode.errors import BadRequest

_STATUSES: Final = ("none", "alive", "leaving", "left", "failed")
_TYPES: Final = {"consul": "server", "node": "client"}
_NO_MEMBERS: Final = 2
_AUTOPILOT: Final = "/v1/operator/autopilot/configuration"
_AUTOPILOT_FIELDS: Final = (
    "CleanupDeadServers", "LastContactThreshold", "MaxTrailingLogs", "MinQuorum", "ServerStabilizationTime",
)  # fmt: skip
_ENTERPRISE_FIELDS: Final = {
    "RedundancyZoneTag": "", "DisableUpgradeMigration": False, "UpgradeVersionTag": "",
}  # fmt: skip


def _members(line: Line) -> int:
    try:
        status = re.compile(line.text("status"))
    except re.error as error:
        raise BadRequest(f"-status is not a regular expression: {error}") from error
    query = {"wan": "1"} if line.is_on("wan") else {}
    query |= {"filter": line.text("filter")} if line.text("filter") else {}
    members = Api(line).read("/v1/agent/members", query)
    members = [member for member in members if status.search(_STATUSES[member["Status"]])]
    if not members:
        print_failure("no member matches, or the token may not read them")
        return _NO_MEMBERS
    for tags in (member["Tags"] for member in members):
        tags["segment"] = "<all>" if tags.get("role") == "consul" else "<default>"
    members.sort(key=lambda member: (member["Tags"]["segment"], member["Name"]))
    detailed = line.is_on("detailed")
    details = ["Tags"] if detailed else ["Type", "Build", "Protocol", "DC", "Segment"]
    rows = [_member_row(member, detailed=detailed) for member in members]
    return print_table(["Node", "Address", "Status", *details], rows)


def _member_row(member: Mapping[str, Any], *, detailed: bool) -> list[str]:
    host, tags = member["Addr"], member["Tags"]
    address = f"[{host}]:{member['Port']}" if ":" in host else f"{host}:{member['Port']}"
    row = [member["Name"], address, _STATUSES[member["Status"]]]
    if detailed:
        return [*row, ",".join(f"{name}={value}" for name, value in sorted(tags.items()))]
    kind, build = _TYPES.get(tags.get("role"), "unknown"), tags.get("build", "").partition(":")[0]
    return [*row, kind, build, tags.get("vsn", ""), tags.get("dc", ""), tags["segment"]]


def _list_peers(line: Line) -> int:
    rows = [
        (
            server["Node"], server["ID"], server["Address"], "leader" if server["Leader"] else "follower",
            go_json(server["Voter"]), server["ProtocolVersion"],
        )
        for server in Api(line).read("/v1/operator/raft/configuration")["Servers"]
    ]  # fmt: skip
    return print_table(("Node", "ID", "Address", "State", "Voter", "RaftProtocol"), rows)


def _remove_peer(line: Line) -> int:
    from kvnode.cli.commands.operator import remove_peer

    node_id, address = line.text("id"), line.text("address")
    remove_peer(Api(line).cluster, node_id=node_id, address=address)
    peer = f"address {go_json(address)}" if address else f"id {go_json(node_id)}"
    return print_lines([f"Removed peer with {peer}"])


def _get_config(line: Line) -> int:
    config = Api(line).read(_AUTOPILOT)
    shown = {name: go_json(config[name]).strip('"') for name in _AUTOPILOT_FIELDS}
    shown |= {name: go_json(value) for name, value in _ENTERPRISE_FIELDS.items()}
    return print_lines(f"{name} = {value}" for name, value in shown.items())


def _set_config(line: Line) -> int:
    from kvnode.cli.commands.autopilot import set_config

    tags = line.text("redundancy-zone-tag") + line.text("upgrade-version-tag")
    if tags or line.is_on("disable-upgrade-migration"):
        raise BadRequest("redundancy zones and upgrade migrations are not supported")
    readers: dict[str, Callable[[str], object]] = {
        "cleanup-dead-servers": line.is_on,
        "last-contact-threshold": line.seconds,
        "max-trailing-logs": line.number,
        "min-quorum": line.number,
        "server-stabilization-time": line.seconds,
    }
    changes: dict[str, Any] = {
        name.replace("-", "_"): read(name) for name, read in readers.items() if line.find(name)
    }
    api = Api(line)
    if changes:
        set_config(api.cluster, **changes)
    else:
        api.read(_AUTOPILOT)
    return print_lines(["Configuration updated!"])


COMMANDS: Final = {
    "members": ConsulCommand(_members, "detailed filter= segment= status= wan"),
    "operator raft list-peers": ConsulCommand(_list_peers),
    "operator raft remove-peer": ConsulCommand(_remove_peer, "address= id="),
    "operator autopilot get-config": ConsulCommand(_get_config),
    "operator autopilot set-config": ConsulCommand(
        _set_config,
        "cleanup-dead-servers disable-upgrade-migration last-contact-threshold= max-trailing-logs= "
        "min-quorum= redundancy-zone-tag= server-stabilization-time= upgrade-version-tag=",
    ),
}
