"""Decides from local facts whether this node may bootstrap a cluster (RC-55).

Pledges prevent two concurrent bootstraps (decision 0006), but they cannot detect an existing cluster
whose nodes are all down. Enough empty nodes with ``--bootstrap-expect`` would then start a second
cluster. A node that cannot be one of the initial nodes therefore only joins, regardless of its
settings.
"""

import re
from collections.abc import Mapping
from typing import NamedTuple

from kvnode.server.config import Config
from kvnode.server.replication.ports import Scale

_POD = re.compile(r"(.+)-(0|[1-9][0-9]{0,8})")


class BootstrapDecision(NamedTuple):
    """Whether this node may bootstrap a cluster, and with how many others."""

    expect: int
    """The number of nodes that bootstrap the cluster, including this one. 0 means that it only joins."""
    refusal: str
    """The reason for overruling ``--bootstrap-expect``, for the log. Empty if it was not overruled."""
    pledges_without_expect: bool = False
    """Whether a server without ``--bootstrap-expect`` counts towards that of another one, as in Consul."""


def decide_bootstrap(
    config: Config, environ: Mapping[str, str], host_name: str, *, set_aside: bool
) -> BootstrapDecision:
    """Decide whether this node may bootstrap a cluster.

    Args:
        config: The node's settings.
        environ: The process environment, which shows whether the node runs in a pod.
        host_name: The machine's name, which is the pod's name in a StatefulSet.
        set_aside: Whether the data directory holds quarantined data of an earlier identity.
    """
    expect = config.bootstrap_expect
    if not expect:
        is_in_statefulset = config.kubernetes_statefulset or (
            "KUBERNETES_SERVICE_HOST" in environ and _POD.fullmatch(host_name)
        )
        is_excluded = config.read_replica or set_aside or is_in_statefulset
        return BootstrapDecision(0, "", config.stands_in_for_consul and not is_excluded)
    if config.read_replica:
        return BootstrapDecision(0, "a read replica does not bootstrap a cluster")
    if set_aside:
        return BootstrapDecision(
            0,
            "the data directory holds quarantined data, so this node only joins. To bootstrap a new "
            "cluster, move the set-aside folders out of the directory",
        )
    if config.dev:  # dev mode is a deliberate single-node cluster, in any pod
        return BootstrapDecision(expect, "")
    ordinal = _ordinal(config, environ, host_name)
    if ordinal is not None and ordinal >= config.kubernetes_first_ordinal + expect:
        first = config.kubernetes_first_ordinal
        return BootstrapDecision(
            0,
            f"{config.node_name} is not among the {expect} pods from ordinal {first} that bootstrap the "
            "cluster, so it only joins. If spec.ordinals.start is above 0, set kubernetes_first_ordinal",
        )
    return BootstrapDecision(expect, "")


def _ordinal(config: Config, environ: Mapping[str, str], host_name: str) -> int | None:
    """Return this pod's ordinal, or None if the node does not appear to be in a StatefulSet.

    Outside Kubernetes, a number at the end of a node name has no defined meaning.
    """
    if config.kubernetes_statefulset:
        return Scale(config.kubernetes_statefulset, 0, 0).ordinal(config.node_name)
    found = _POD.fullmatch(config.node_name)
    in_a_pod = "KUBERNETES_SERVICE_HOST" in environ and host_name == config.node_name
    return int(found[2]) if found and in_a_pod else None
