"""Finds the clients and peers that a node accepts now, but would reject with its next settings."""

from collections.abc import Iterator, Sequence
from contextlib import suppress

from kvnode.cli.upgrade.steps import Settings
from kvnode.errors import SettingError
from kvnode.server.agent.tasks.security import read_secrets
from kvnode.server.api.auth.restrictions import Restrictions, inherit
from kvnode.server.config import Config
from kvnode.server.config.listeners import http_listeners
from kvnode.server.config.protections import has_peer_tls, is_loopback
from kvnode.server.replication.transport.secret import SecretUse


def client_lockouts(running: Settings, config: Config) -> Iterator[str]:
    """Yield a sentence for each kind of request that the node accepts now, but would not afterwards."""
    if not {"acl_enabled", "http_port", "client", "tls_http"} <= running.keys():
        return
    before = _restrictions(running)
    after = inherit(config, [before])
    if after.denies and not before.denies:
        yield "Clients without a token would be locked out, because acl_default_policy becomes deny"
    elif before.acl_enabled and before.is_weaker_than(after):
        yield "Tokens would lose access, because of acl_enable_key_list_policy or acl_protect_sessions"
    if running.get("dns_port", -1) > 0 and config.dns_port not in (0, running["dns_port"]):
        yield f"DNS clients would be locked out, because port {running['dns_port']} closes (dns_port)"
    if running.get("datacenter", config.datacenter).lower() != config.datacenter.lower():
        yield f"Clients that name the datacenter {running['datacenter']} would be locked out"
    listeners = {each.port: each for each in http_listeners(config)}
    for port, hosts, is_tls in (
        (running["http_port"], running["client"], running["tls_http"]),
        (running.get("tls_port", -1), running.get("tls_client") or running["client"], True),
    ):
        if port <= 0:
            continue
        clients, listener = f"Clients of port {port} would be locked out", listeners.get(port)
        if listener is None:
            yield f"{clients}, because it closes (http_port, tls_port)"
        elif listener.is_tls != is_tls:
            protocol = "HTTPS" if listener.is_tls else "plain HTTP"
            yield f"{clients}, because tls_http or tls_cert_file changes it to {protocol}"
        elif is_loopback(listener.hosts) and not is_loopback(hosts):
            yield f"{clients}, because the setting client limits it to loopback"
        elif is_tls and config.tls_verify_clients and not running.get("tls_verify_clients"):
            yield f"{clients} unless they have a certificate, because of tls_verify_clients"


def lowers_protection(running: Settings, config: Config) -> bool:
    """Whether the node would stop denying requests by default."""
    before = _restrictions(running)
    return before.denies and not inherit(config, [before]).denies


def _restrictions(running: Settings) -> Restrictions:
    return Restrictions(**{name: running[name] for name in Restrictions._fields if name in running})


def peer_lockouts(others: Sequence[Settings], config: Config) -> Iterator[str]:
    """Yield each reason why the node and another running member could not connect."""
    theirs = {each.get("peer_secret_use") for each in others}
    with suppress(SettingError):  # the file is on another host, or is reported as unusable
        own = read_secrets(config).use
        if _rejects({own}, theirs) or _rejects(theirs, {own}):
            yield "its peer secret does not fit the other members' use of theirs"
    # Members do not report their files, but one that serves HTTPS has a certificate.
    require_tls = any(
        each.get("tls_http") and each.get("tls_peers") == "require" for each in others
    )
    if require_tls and not (config.tls_cert_file and config.tls_peers != "off"):
        yield "the other members require TLS from their peers"
    lack_tls = any(each.get("tls_peers") == "off" or _is_plain(each) for each in others)
    if lack_tls and has_peer_tls(config):
        yield "it would require TLS from peers that do not use it"


def _is_plain(member: Settings) -> bool:
    """Whether a member has no certificate. With one, it would authenticate its peers in this mode."""
    return member.get("tls_peers") == "require" and member.get("authenticates_peers") is False


def _rejects(first: set[object], second: set[object]) -> bool:
    """Whether a node of the first kind and one of the second cannot complete a handshake."""
    sends_no_proof = second & {SecretUse.NONE, SecretUse.ACCEPTED}
    if SecretUse.REQUIRED in first and sends_no_proof:
        return True
    return SecretUse.PRESENTED in first and SecretUse.NONE in second
