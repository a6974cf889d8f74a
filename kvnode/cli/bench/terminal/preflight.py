"""Finds wrong TLS options and the present load with the ordinary client, before the benchmark begins."""

from dataclasses import replace
from ssl import SSLEOFError, SSLSyscallError, SSLZeroReturnError
from typing import Final

from kvnode.cli.bench.present_load import PresentLoad
from kvnode.cli.cluster.clients import cluster_usage
from kvnode.cli.connection import ClusterAccess
from kvnode.cli.output import fail, print_message
from kvnode.client import KvnodeClient
from kvnode.errors import BadRequest, KvnodeError, Reason

_TIMEOUT_S: Final = 5.0
_CLIENTS_MAX: Final = 1000
_TLS_MISTAKES: Final = frozenset({
    Reason.HTTPS_REQUIRED, Reason.CLIENT_CERTIFICATE_REQUIRED, Reason.CERTIFICATE_UNTRUSTED,
    Reason.CERTIFICATE_NAME_MISMATCH, Reason.CERTIFICATE_EXPIRED, Reason.TLS_FAILED,
})  # fmt: skip


def check_tls_options(cluster: ClusterAccess) -> None:
    """Exit with 1 if the TLS options fit no address.

    Other failures are left to the load generator, which waits for a cluster that is still starting.
    """
    mistakes = []
    for address in cluster.addresses:
        mistake = _tls_mistake(replace(cluster, addresses=[address], timeout_s=_TIMEOUT_S))
        if not mistake:
            break
        mistakes.append(mistake)
    if len(mistakes) == len(cluster.addresses):
        fail(mistakes[0])
    for mistake in mistakes:
        print_message(f"kvnode: warning: {mistake}")


def _tls_mistake(cluster: ClusterAccess) -> str:
    async def probe(kv: KvnodeClient) -> None:
        await kv.requester.request("GET", "/v1/status/leader", [("stale", "")], retry=False)

    try:
        cluster.call(probe)
    except KvnodeError as error:
        # A balancer without a ready server closes the connection during the handshake.
        was_closed = isinstance(error.__cause__, SSLEOFError | SSLSyscallError | SSLZeroReturnError)
        if error.reason in _TLS_MISTAKES and not was_closed:
            return str(error)
    return ""


def find_present_load(cluster: ClusterAccess, prefix: str) -> PresentLoad | None:
    """Return the load of the cluster's other clients, or None if it cannot be known."""
    try:
        return _present_load(replace(cluster, timeout_s=_TIMEOUT_S), prefix)
    except KvnodeError, ValueError, LookupError, TypeError:  # a proxy may send any response
        return None


def require_present_load(cluster: ClusterAccess, prefix: str) -> PresentLoad:
    """Return the load of the cluster's other clients, for ``--mix current``.

    Raises:
        KvnodeError: The load cannot be known, or there is none.
    """
    load = _present_load(cluster, prefix)
    if not load.mix():
        raise BadRequest("--mix current: the cluster serves no requests now; try --mix production")
    return load


def _present_load(cluster: ClusterAccess, prefix: str) -> PresentLoad:
    usage = cluster_usage(cluster, limit=_CLIENTS_MAX)
    if usage is None:
        raise BadRequest("--mix current requires a kvnode server; try --mix production")
    return PresentLoad.of(usage, prefix)
