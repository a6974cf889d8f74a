"""Raises the limit on open files, and reserves some descriptors for the node itself.

A node that cannot open its next file must stop (RC-8), so clients could stop it by opening enough
connections. Client, peer and health check connections are therefore capped below the limit.
"""

import resource
from typing import NamedTuple

import structlog

from kvnode.server.api.http.admission import REJECTED_CONNECTIONS_MAX

_LOG = structlog.get_logger("kvnode.agent")

_OWN_MAX = 1024
"""The descriptors reserved for the log, the engine's tables and other files; at most half of the limit."""
_PEERS_MAX = 512
_PEERS_DIVISOR = 8
_MANY_PEERS_MAX = 2048
"""Enough for a thousand agents, which keep two connections each."""
_MANY_PEERS_DIVISOR = 64
_HANDSHAKES_MAX = 256
_HTTP_HANDSHAKES_MAX = 1024
_HANDSHAKES_DIVISOR = 32
_PROBES_MAX = 8192
_PROBES_DIVISOR = 16
_LOW_LIMIT = 4096


class FileBounds(NamedTuple):
    """How many file descriptors each kind of connection may use."""

    clients: int
    """The number of client connections that are served. Up to ``REJECTED_CONNECTIONS_MAX`` more are
    accepted and rejected.
    """
    peers: int
    """Connections accepted on the peer port."""
    handshakes: int
    """Connections on the peer port that are not counted elsewhere yet, such as pending TLS handshakes."""
    http_handshakes: int
    """The limit for pending handshakes on the HTTP port, where all clients reconnect after a restart."""
    probes: int
    """Concurrent health check probes."""


def file_bounds(limit: int) -> FileBounds:
    """Divide the limit on open files among the kinds of connection."""
    own = min(_OWN_MAX, limit // 2)
    few, many = limit // _PEERS_DIVISOR, limit // _MANY_PEERS_DIVISOR
    peers = max(16, min(_PEERS_MAX, few), min(_MANY_PEERS_MAX, many))
    handshakes = max(8, min(_HANDSHAKES_MAX, limit // _HANDSHAKES_DIVISOR))
    http_handshakes = max(8, min(_HTTP_HANDSHAKES_MAX, limit // _HANDSHAKES_DIVISOR))
    probes = min(_PROBES_MAX, limit // _PROBES_DIVISOR)
    rest = limit - own - peers - handshakes - http_handshakes - probes
    clients = max(1, rest // 2, rest - REJECTED_CONNECTIONS_MAX)
    return FileBounds(clients, peers, handshakes, http_handshakes, probes)


def raise_file_limit() -> int:
    """Raise the soft limit on open files to the hard limit, and return the limit in effect."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    highest = 1 << 20 if hard == resource.RLIM_INFINITY else hard
    if soft != resource.RLIM_INFINITY and soft < highest:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (highest, hard))
            soft = highest
        except (OSError, ValueError) as error:
            _LOG.warning("file_limit_not_raised", limit=soft, error=str(error))
    limit = highest if soft == resource.RLIM_INFINITY else soft
    if limit < _LOW_LIMIT:
        _LOG.warning("file_limit_is_low", limit=limit, clients_max=file_bounds(limit).clients)
    return limit
