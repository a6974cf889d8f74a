"""Decides whether other hosts may reach the peer port, and whether it then needs protection.

A peer receives all data and is trusted with every write, so an open peer port bypasses ACLs and client
certificates. ``agent.startup.private_node`` completes the decision with the stored membership.
"""

from contextlib import suppress

from kvnode.common.net.addresses import parse_address
from kvnode.errors import MembershipRefused
from kvnode.server.config.listeners import http_listeners
from kvnode.server.config.protections import has_peer_tls, is_loopback
from kvnode.server.config.settings import SETTINGS, Config


def may_be_private(config: Config) -> bool:
    """Whether no setting suggests that other hosts connect to this node.

    In place of Consul, a node keeps Consul's default, on which the agents of a single server rely, unless it
    could not start with it.
    """
    has_address = "bind" in config.given or config.bind != SETTINGS["bind"].default
    has_peers = config.retry_join or config.join_srv or config.bootstrap_expect > 1
    if has_address or config.advertise or has_peers or config.read_replica:
        return False
    if config.stands_in_for_consul and not open_port_error(config):
        return False
    hosts = [listener.hosts for listener in http_listeners(config)] or [config.client]
    if config.dns_port >= 0:  # remote DNS clients cannot use a loopback address for this node
        hosts.append(config.dns_client or config.client)
    return all(map(is_loopback, hosts))


def open_port_error(config: Config) -> str:
    """Return an error if the peer port at ``bind`` bypasses the node's other protections, or else ""."""
    is_chosen = config.peer_secret or config.peer_secret_file or has_peer_tls(config)
    if is_chosen or is_loopback(config.bind):
        return ""
    if not (config.acl_enabled or config.tls_verify_clients):
        return ""
    bypassed = "ACLs" if config.acl_enabled else "client certificates"
    return (
        f"the peer port on {config.bind} has neither a secret nor required TLS, so any host could join the "
        f"cluster and bypass the {bypassed}. Give every node the same --peer-secret-file (create it with "
        "`kvnode tls secret`; in Consul's files, encrypt), or set --bind=127.0.0.1 for a single host. In a "
        "running cluster, begin that file with the line allow-none (docs/operations/tls.md). To leave the "
        "port open, set KVNODE_PEER_SECRET=allow-none"
    )


def check_join(config: Config, address: str) -> None:
    """Raise ``MembershipRefused`` if the node at ``address`` could not connect to this private node."""
    if "bind" in config.given or not is_loopback(config.bind):
        return
    with suppress(ValueError):  # the join reports an invalid address
        if not is_loopback(parse_address(address, config.peer_port).host):
            raise MembershipRefused(
                "this node listens for peers only on loopback; restart it with --bind, or join a loopback "
                "address"
            )
