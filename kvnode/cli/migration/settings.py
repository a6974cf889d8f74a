"""Compares the settings of one Consul agent with those of the kvnode members that take its place."""

from collections import defaultdict
from collections.abc import Iterator
from typing import Any, Final
from urllib.parse import urlsplit

from kvnode.cli.migration.findings import MigrationFinding, difference, not_compared, note, problem
from kvnode.cli.migration.inventory import ConsulInventory, KvnodeInventory, Member
from kvnode.cli.migration.records import Record
from kvnode.cli.migration.setting_rules import HIDDEN, NOT_COMPARED, RULES
from kvnode.server.config.peer_port import open_port_error
from kvnode.server.config.protections import is_loopback
from kvnode.server.config.settings import SETTINGS, Config

_NEEDS: Final = {
    "acl_enable_key_list_policy": "acl_enabled",
    "acl_enable_token_persistence": "acl_enabled",
    "dns_client": "dns_port",
    "tls_min_version": "tls_http",
}
"""Settings that matter only if another one is on in both clusters."""
_CONSUL_LIMITS: Final = {"txn_ops_max": 64, "event_bytes_max": 512}
"""Limits that every version of Consul allows, and that only kvnode can lower."""
_BOTH_PROTOCOLS: Final = ["http", "https"]
_PROTOCOLS: Final = {"client": "http", "tls_client": "https"}
"""The protocol whose exposure is compared under the name of each address setting."""
_DNS_TOKEN: Final = "ACLTokens.ACLDNSToken"


def setting_findings(
    consul: ConsulInventory, kvnode: KvnodeInventory
) -> Iterator[MigrationFinding]:
    """Yield each difference once, with the members that have it unless all do."""
    theirs = _consul_values(consul)
    successors = [member for member in kvnode.members if _is_successor(member, consul)]
    members: dict[MigrationFinding, list[str]] = defaultdict(list)
    for member in successors or kvnode.members:
        if not member.settings:
            yield problem(
                f"the settings of {member.name} could not be read: {member.error}; if it is down, "
                f"start it, or remove it with: kvnode force-leave --prune {member.name}"
            )
            continue
        for finding in (*_differences(theirs, member, consul), *_own_restrictions(member.settings)):
            members[finding].append(member.name)
    for finding, names in members.items():
        where = "" if len(names) == len(kvnode.members) else f" (on {', '.join(names)})"
        yield finding._replace(message=finding.message + where)
    if not successors:
        yield from _startup_errors(consul, theirs)
    yield from map(_quota, kvnode.quotas)
    yield from _gaps(consul, theirs)


def _startup_errors(consul: ConsulInventory, theirs: Record) -> Iterator[MigrationFinding]:
    """Name the settings that a node needs in addition to this agent's files. The switch does not wait."""
    name = consul.config["NodeName"]
    as_node = Config(
        bind=consul.config.get("BindAddr") or SETTINGS["bind"].default,
        acl_enabled=theirs.get("acl_enabled", False),
        tls_verify_clients=theirs["tls_verify_clients"],
    )
    if not theirs["peer_secret"] and (error := open_port_error(as_node)):
        yield note(f"a node with only the configuration of {name} would not start: {error}")
    if consul.config["ServerMode"] and consul.default_policy == "allow":
        yield note(
            f"a server with the configuration of {name} starts only if that sets acl.default_policy; "
            "Consul's default is allow"
        )


def _is_successor(member: Member, consul: ConsulInventory) -> bool:
    """Whether the contacted agent is a client agent, and this member replaces it on its host."""
    return not consul.config["ServerMode"] and member.name == consul.config["NodeName"]


def _differences(
    theirs: Record, member: Member, consul: ConsulInventory
) -> Iterator[MigrationFinding]:
    ours = _kvnode_values(member.settings)
    is_successor = _is_successor(member, consul)
    replaces_another = (
        not (is_successor or member.is_server) and member.name in consul.client_agents
    )
    for name, rule in RULES.items():
        if not _is_comparable(name, theirs, ours) or theirs[name] == ours[name]:
            continue
        if replaces_another and not rule.is_cluster_wide:
            continue
        if is_successor and rule.is_cluster_wide and _is_default(name, theirs[name]):
            continue  # Consul's agent leaves it to the servers
        if name == "client" and ours[name] and theirs["tls_verify_clients"]:
            yield problem(
                "only kvnode serves plain HTTP beyond loopback, which bypasses the client certificates "
                "that Consul requires; set client to 127.0.0.1, and tls_client to the address for HTTPS"
            )
            continue
        blocks = rule.blocks_on_host if is_successor and rule.blocks_on_host else rule.blocks
        message = _describe(name, theirs[name], ours[name])
        if name == "tls_client" and not ours["tls_http"]:
            message += "; set tls_port"
        yield difference(message, blocks=blocks(theirs[name], ours[name]))


def _is_comparable(name: str, theirs: Record, ours: Record) -> bool:
    switch = _NEEDS.get(name)
    if switch and not (theirs[switch] and ours[switch]):
        return False
    return name in theirs and name in ours


def _is_default(name: str, value: object) -> bool:
    return not value or value == SETTINGS[name].default


def _describe(name: str, theirs: Any, ours: Any) -> str:
    if name == "http_response_headers":  # a value may be a credential
        headers = {header.partition(":")[0] for header in set(theirs) ^ set(ours)}
        return f"{name} differs in {', '.join(sorted(headers))}"
    only = "only " if SETTINGS[name].unit == "bytes" and ours < theirs else ""
    label = RULES[name].label or name
    advice = ""
    if name == "tls_cert_file" and theirs == _BOTH_PROTOCOLS:
        advice = "; if clients use both, set tls_port and tls_http = false"
    return f"{label} is {_shown(theirs)} in Consul, but {only}{_shown(ours)} in kvnode{advice}"


def _shown(value: object) -> str:
    match value:
        case True:
            return "enabled"
        case False | "" | []:
            return "disabled"
        case list():
            return ", ".join(value)
        case _:
            return str(value).removesuffix(".0")


def _consul_values(consul: ConsulInventory) -> Record:
    """Return Consul's values under kvnode's names. A setting that Consul does not report is missing."""
    config = consul.config
    values = {
        "acl_default_policy": consul.default_policy,
        "acl_default_token": consul.default_token,
        **_consul_listeners(consul),
    }
    if _DNS_TOKEN not in config:  # this version has no separate token
        values["acl_dns_token"] = consul.default_token
    for name, rule in RULES.items():
        candidates = [*map(config.get, rule.paths.split()), rule.if_absent]
        if reported := [value for value in candidates if value is not None]:
            values[name] = reported[0]
    return _normalized(values)


def _consul_listeners(consul: ConsulInventory) -> Record:
    config = consul.config
    addresses = {"http": config["HTTPAddrs"], "https": config["HTTPSAddrs"]}
    has_https = bool(addresses["https"])
    if "TLS" in config:
        verifies_clients = config["TLS.HTTPS.VerifyIncoming"]
        verifies_peers = config["TLS.InternalRPC.VerifyIncoming"]
    else:
        verifies_clients = config["VerifyIncoming"] or config["VerifyIncomingHTTPS"]
        verifies_peers = config["VerifyIncoming"] or config["VerifyIncomingRPC"]
    return {
        "client": _is_exposed(addresses["http"]),
        "tls_client": _is_exposed(addresses["https"]),
        "http_port": True,
        "dns_client": _is_exposed(config["DNSAddrs"]),
        "dns_port": bool(config["DNSAddrs"]),
        "tls_cert_file": [scheme for scheme, listeners in addresses.items() if listeners],
        "tls_http": has_https,
        "tls_verify_clients": has_https and verifies_clients,
        "peer_secret": verifies_peers or consul.encrypts_gossip,
    }


def _is_exposed(urls: list[str]) -> bool:
    return not all(is_loopback(urlsplit(url).hostname or "") for url in urls)


def _kvnode_values(settings: Record) -> Record:
    values = {
        **{name: value for name, value in settings.items() if name not in _PROTOCOLS},
        **_kvnode_listeners(settings),
        "dns_client": not is_loopback(settings["dns_client"] or settings["client"]),
        "dns_port": settings["dns_port"] >= 0,
        "peer_secret": settings["authenticates_peers"],
    }
    if not settings["acl_enabled"]:
        values["acl_default_policy"] = ""
    if not settings["acl_dns_token"]:
        del values["acl_dns_token"]  # the default token applies
    return _normalized(values)


def _kvnode_listeners(settings: Record) -> Record:
    has_http_port = settings["http_port"] >= 0
    has_tls_port = settings["tls_port"] >= 0
    exposure: dict[str, bool] = {}
    if has_http_port or not has_tls_port:
        exposure["https" if settings["tls_http"] else "http"] = not is_loopback(settings["client"])
    if has_tls_port:
        is_exposed = not is_loopback(settings["tls_client"] or settings["client"])
        exposure["https"] = is_exposed or exposure.get("https", False)
    # Remote clients of a protocol that kvnode lacks may have moved to the other, if they can reach it.
    compared = exposure if any(exposure.values()) else dict.fromkeys(_BOTH_PROTOCOLS, False)
    return {
        **{
            name: compared[protocol]
            for name, protocol in _PROTOCOLS.items()
            if protocol in compared
        },
        "http_port": has_http_port or has_tls_port,
        "tls_cert_file": list(exposure),
        "tls_http": "https" in exposure,
    }


def _normalized(values: Record) -> Record:
    """Convert the values to one format. A rate limit counts only if it is enforced."""
    converted = {name: RULES[name].normalize(values[name]) for name in RULES.keys() & values.keys()}
    if converted["client_requests_mode"] != "enforcing":
        converted |= {"client_reads_per_s": 0, "client_writes_per_s": 0}
    return {**values, **converted}


def _own_restrictions(settings: Record) -> Iterator[MigrationFinding]:
    """Report the settings without a counterpart that clients may notice, unless they have the default."""
    for name, setting in SETTINGS.items():
        is_visible = setting.section in ("DNS", "Limits", "Security") and not name.startswith(
            "tls_"
        )
        if not is_visible or name in RULES or name not in settings:
            continue
        value = settings[name]
        if name in _CONSUL_LIMITS and value < _CONSUL_LIMITS[name]:
            yield problem(f"{name} is only {value} in kvnode; Consul allows {_CONSUL_LIMITS[name]}")
        elif value not in (setting.default, []):
            yield note(f"{name} is {_shown(value)} in kvnode; Consul has no such setting")


def _quota(quota: Record) -> MigrationFinding:
    is_full = any(0 < quota[f"Max{unit}"] <= quota[unit] for unit in ("Keys", "Bytes"))
    state = ", and it is used up" if is_full else ""
    return difference(f"only kvnode has a quota for {quota['Prefix']!r}{state}", blocks=is_full)


def _gaps(consul: ConsulInventory, theirs: Record) -> Iterator[MigrationFinding]:
    for name, rule in RULES.items():
        if rule.paths and name not in theirs:
            yield not_compared(name, "this version of Consul does not report it")
    if consul.default_policy and _DNS_TOKEN in consul.config:
        yield not_compared("acl_dns_token", "Consul hides it; send a DNS query to both clusters")
    if HIDDEN in (consul.config.get("HTTPResponseHeaders") or {}).values():
        yield not_compared("some values of http_response_headers", "Consul hides them")
    for name in consul.member_nodes() - {consul.config["NodeName"]}:
        yield not_compared(f"the settings of Consul on {name}", "run the check with its address")
    for reason, names in NOT_COMPARED.items():
        yield not_compared(", ".join(names), reason)
    yield not_compared("port numbers and certificates", "each cluster has its own")
    yield not_compared("Consul's remaining options, such as for gossip", "kvnode lacks them")
