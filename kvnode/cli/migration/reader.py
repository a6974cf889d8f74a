"""Reads the inventory of a Consul or kvnode cluster, with GET requests only."""

import json
from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime, timedelta
from email.utils import parsedate_to_datetime
from typing import Any, Final
from urllib.parse import quote

from kvnode.cli.concurrency import map_concurrently
from kvnode.cli.migration.inventory import (
    MARKER,
    ConsulInventory,
    Grantee,
    Instance,
    InstanceRecords,
    Inventory,
    KvnodeInventory,
    Labeled,
    Member,
    Policy,
)
from kvnode.cli.migration.records import Record
from kvnode.client import KvnodeClient
from kvnode.client.origin import number_in
from kvnode.client.planning.sources import is_unrestricted, read_present
from kvnode.client.results import expecting
from kvnode.common.net.error_texts import is_unknown_config_kind
from kvnode.errors import BadRequest, KvnodeError, PermissionDenied
from kvnode.server.core.acl.builtin import ANONYMOUS_ID, MANAGEMENT_ID, READ_ONLY_ID
from kvnode.server.core.catalog.definitions import with_single_port
from kvnode.server.core.store.encoding.catalog import MEMBER_SERVICE
from kvnode.server.core.store.migration import MIGRATION_VALUE

_ACL_LISTS: Final = {
    "token": ("tokens", "AccessorID", ""),
    "policy": ("policies", "ID", "policy"),
    "role": ("roles", "ID", ""),
    "auth method": ("auth-methods", "Name", "auth-method"),
    "binding rule": ("binding-rules", "ID", ""),
}
"""By kind: the route of its list, its identifying field, and the route of the fields that lists omit."""
_BUILT_IN: Final = {f"token/{MANAGEMENT_ID}", f"policy/{MANAGEMENT_ID}", f"policy/{READ_ONLY_ID}"}
_CONFIG_KINDS: Final = (
    "api-gateway", "control-plane-request-limit", "exported-services", "file-system-certificate",
    "http-route", "ingress-gateway", "inline-certificate", "jwt-provider", "mesh", "proxy-defaults",
    "sameness-group", "service-defaults", "service-resolver", "service-router", "service-splitter",
    "tcp-route", "terminating-gateway",
)  # fmt: skip
_ABSENT_KEY: Final = f"{MARKER}/absent"
"""A read of a missing key returns the index of the last write to any key."""
_ALIVE: Final = 1
_RESPONSE: Final = "a response of Consul's API"


async def read_first_index(kv: KvnodeClient) -> int:
    """Return the index of the last write to any key. Raises like ``read_consul``."""
    await _require_management(kv)
    return await _read_key_index(kv)


async def read_default_token(kv: KvnodeClient) -> str:
    """Return the accessor ID that Consul uses for a client without a token; empty if it is anonymous."""
    try:
        reply = await kv.requester.request("GET", "/v1/acl/token/self", safe=True)
    except PermissionDenied:
        return ""
    with expecting("an ACL token", reply.body, is_shown=False):
        accessor: str = json.loads(reply.body)["AccessorID"]
    return "" if accessor == ANONYMOUS_ID else accessor


async def read_consul(kv: KvnodeClient, *, with_keys: bool) -> ConsulInventory:
    """Read Consul.

    Raises:
        BadRequest: ACLs may hide something from the token, or the server is of the other kind.
        KvnodeError: A request failed.
    """
    consul = ConsulInventory()
    reader = _InventoryReader(kv, consul)
    with expecting(_RESPONSE, b"", is_shown=False):
        agent = await reader.read_agent("Consul")
        consul.config = dict(_by_path(agent["DebugConfig"]))
        consul.encrypts_gossip = agent["Stats"]["serf_lan"]["encrypted"] == "true"
        await reader.read_catalog()
        await _read_members(reader, consul)
        await _read_unsupported(reader, consul)
        _add_grantees(consul, await reader.read_acls())
        if reader.date:  # it is rounded down to seconds
            consul.read_by = parsedate_to_datetime(reader.date) + timedelta(seconds=1)
        await reader.read_queries()
        if with_keys:
            await reader.read_keys()
            if await _read_key_index(kv) != consul.key_index:
                await reader.read_keys()  # only the keys show whether that was a write or an expiry
        # Sessions come last, so that any expiry which has changed a key or a query is visible.
        await reader.read_sessions()
    return consul


async def read_kvnode(kv: KvnodeClient, *, with_keys: bool) -> KvnodeInventory:
    """Read kvnode. Raises like ``read_consul``."""
    kvnode = KvnodeInventory()
    reader = _InventoryReader(kv, kvnode)
    with expecting(_RESPONSE, b"", is_shown=False):
        await reader.read_agent("kvnode")
        await _read_settings(reader, kvnode)
        await reader.read_acls()
        await reader.read_queries()
        if with_keys:
            await reader.read_keys()
        await reader.read_sessions()
        await reader.read_catalog()
    if (marker := kvnode.keys.pairs.get(MARKER)) and marker.value == MIGRATION_VALUE:
        # A read returns the index of the restore, unless a client has written the key since.
        is_restored = marker.modify_index < await _read_key_index(kv, MARKER)
        kvnode.migration_index = marker.modify_index if is_restored else 0
    return kvnode


async def _require_management(kv: KvnodeClient) -> None:
    if not await is_unrestricted(kv.requester):
        raise BadRequest(
            "ACLs may hide data from the token; use one that has only the policy global-management"
        )


async def _read_key_index(kv: KvnodeClient, key: str = _ABSENT_KEY) -> int:
    """Return the index that a blocking query for a key would wait on."""
    reply = await kv.requester.request("GET", f"/v1/kv/{key}", safe=True, allow_missing=True)
    return number_in(reply.headers, "X-Consul-Index")


class _InventoryReader:
    """Fills the fields that both inventories have."""

    def __init__(self, kv: KvnodeClient, inventory: Inventory) -> None:
        self._kv = kv
        self._inventory = inventory
        self.date = ""
        """The ``Date`` header of the latest response."""

    async def get(self, path: str, *, retry: bool = True) -> Any:
        reply = await self._kv.requester.request("GET", path, safe=True, retry=retry)
        index = number_in(reply.headers, "X-Consul-Index")
        self._inventory.highest_index = max(self._inventory.highest_index, index)
        self.date = reply.headers.get("Date", "")
        return json.loads(reply.body) or ()

    async def read_agent(self, program: str) -> Record:
        await _require_management(self._kv)
        reply = await self._kv.requester.request("GET", "/v1/agent/self", safe=True)
        agent: Record = json.loads(reply.body)
        config = agent["DebugConfig"]
        actual = "kvnode" if "KvnodeVersion" in config else "Consul"
        if actual != program:
            raise BadRequest(f"the server is {actual}; check the address")
        if config["ACLsEnabled"]:
            # Consul has sent the header since 1.9.
            self._inventory.default_policy = (
                reply.headers.get("X-Consul-Default-ACL-Policy") or config["ACLDefaultPolicy"]
            )
        return agent

    async def read_keys(self) -> None:
        inventory = self._inventory
        inventory.key_index = await _read_key_index(self._kv)
        inventory.highest_index = max(inventory.highest_index, inventory.key_index)
        inventory.keys = await read_present(self._kv.requester, "")

    async def read_acls(self) -> dict[str, list[Record]]:
        """Return the objects by kind, including the built-in ones that the inventory omits."""
        objects: dict[str, list[Record]] = {kind: [] for kind in _ACL_LISTS}
        if not self._inventory.default_policy:
            return objects
        for kind, (list_route, id_field, route) in _ACL_LISTS.items():
            items = await self.get(f"/v1/acl/{list_route}")
            if route:
                paths = [f"/v1/acl/{route}/{quote(one[id_field])}" for one in items]
                items = await map_concurrently(self.get, paths)
            objects[kind] = items
            for item in items:
                if (key := f"{kind}/{item[id_field]}") not in _BUILT_IN:
                    label = f"the {kind} {item.get('Name') or item[id_field]}"
                    self._inventory.acls[key] = Labeled(label, _with_parsed_times(item))
        return objects

    async def read_queries(self) -> None:
        for query in await self.get("/v1/query"):
            # The whole ID would allow anyone to execute the query.
            label = f"the prepared query {query['Name'] or query['ID'][:8]}"
            self._inventory.queries[query["ID"]] = Labeled(label, query)

    async def read_sessions(self) -> None:
        self._inventory.sessions = {one["ID"]: one for one in await self.get("/v1/session/list")}

    async def read_catalog(self) -> None:
        inventory = self._inventory
        inventory.nodes = {node["Node"]: node for node in await self.get("/v1/catalog/nodes")}
        inventory.checks = list(await self.get("/v1/health/state/any"))
        names = sorted(set(await self.get("/v1/catalog/services")) - {MEMBER_SERVICE})
        paths = [f"/v1/health/service/{quote(name)}" for name in names]
        for name, entries in zip(names, await map_concurrently(self.get, paths), strict=True):
            # The lookup ignores case, so it can also return the instances of another name.
            inventory.registrations += [
                _registration(entry) for entry in entries if entry["Service"]["Service"] == name
            ]


def _registration(entry: Record) -> InstanceRecords:
    service = entry["Service"]
    with suppress(ValueError):  # the comparison reports the list as a difference
        service = with_single_port(service)
    address = service["Address"] or entry["Node"]["Address"]
    tags = tuple(sorted(service["Tags"] or ()))
    instance = Instance(service["Service"], address, service.get("Port", 0), tags)
    return InstanceRecords(instance, entry["Node"]["Node"], service, entry["Checks"])


def _with_parsed_times(item: Record) -> Record:
    """Parse a token's times, which Consul reports in its own time zone and with nanoseconds."""
    names = [name for name in ("CreateTime", "ExpirationTime") if item.get(name)]
    return {**item, **{name: datetime.fromisoformat(item[name]) for name in names}}


def _by_path(config: Record, prefix: str = "") -> Iterator[tuple[str, object]]:
    """Yield every field of nested objects, and the objects themselves."""
    for name, value in config.items():
        yield prefix + name, value
        if isinstance(value, dict):
            yield from _by_path(value, f"{prefix}{name}.")


async def _read_members(reader: _InventoryReader, consul: ConsulInventory) -> None:
    servers = {each["Node"] for each in await reader.get(f"/v1/catalog/service/{MEMBER_SERVICE}")}
    consul.client_agents = consul.member_nodes() - servers
    members = [each for each in await reader.get("/v1/agent/members") if each["Status"] == _ALIVE]
    consul.running_members = {member["Name"] for member in members}
    server_tags = [member["Tags"] for member in members if member["Tags"]["role"] == "consul"]
    if not consul.default_policy and any(tags.get("acls", "0") != "0" for tags in server_tags):
        raise BadRequest(
            "the servers' ACLs may hide data, and this agent cannot check the token because it has "
            "ACLs disabled; use a server's address"
        )


async def _read_unsupported(reader: _InventoryReader, consul: ConsulInventory) -> None:
    unsupported = consul.unsupported
    for name in await reader.get("/v1/catalog/datacenters"):
        if name != consul.config["Datacenter"]:
            unsupported.add(f"federation with the datacenter {name}")
    for kind in _CONFIG_KINDS:
        for entry in await _read_config_entries(reader, kind):
            unsupported.add(f"the {kind} configuration entry {entry.get('Name', kind)}")
    if consul.config.get("PeeringEnabled"):
        for peering in await reader.get("/v1/peerings"):
            unsupported.add(f"the peering {peering['Name']}")
    if consul.config.get("ConnectEnabled") and await reader.get("/v1/connect/intentions"):
        unsupported.add("intentions of the service mesh")


async def _read_config_entries(reader: _InventoryReader, kind: str) -> list[Record]:
    """List the entries of a kind. A version or edition that rejects the kind cannot have any."""
    path = f"/v1/config/{kind}"
    try:
        return list(await reader.get(path, retry=False))
    except KvnodeError as error:
        if is_unknown_config_kind(str(error)):
            return []
    return list(await reader.get(path))


def _add_grantees(consul: ConsulInventory, objects: dict[str, list[Record]]) -> None:
    consul.policies = {one["ID"]: Policy(one["Name"], one["Rules"]) for one in objects["policy"]}
    roles = {role["ID"]: role for role in objects["role"]}
    for item in (*objects["token"], *objects["role"]):
        parts = [item, *(roles.get(link["ID"], {}) for link in item.get("Roles") or ())]
        ids = frozenset(link["ID"] for part in parts for link in part.get("Policies") or ())
        has_identity = any(part.get("ServiceIdentities") for part in parts)
        consul.grantees.add(Grantee(ids, has_identity))


async def _read_settings(reader: _InventoryReader, kvnode: KvnodeInventory) -> None:
    try:
        members = await reader.get("/settings")
        kvnode.quotas = list(await reader.get("/quotas"))
    except KvnodeError as error:  # the other subjects can still be compared
        reason = f"they require the routes /settings and /quotas: {error}"
        kvnode.members = [Member("kvnode", True, {}, reason)]
    else:
        kvnode.members = [
            Member(one["Name"], one["Server"], one["Settings"], one["Error"]) for one in members
        ]
