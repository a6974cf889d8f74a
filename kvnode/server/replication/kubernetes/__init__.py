"""A small client of the Kubernetes API: a StatefulSet's size, a Lease, a pod's labels, Services and Secrets.

A *scale* is a StatefulSet's name, ``spec.replicas`` and ``spec.ordinals.start``
(``ports.Scale``). The *credentials* are the token, CA and namespace that Kubernetes mounts for a
pod's service account.

Invariants:

- A node needs few permissions: ``get`` on one StatefulSet, ``get``, ``create`` and ``patch`` on the Lease of
  the same name, ``patch`` on pods for the leader label, and ``list`` on Services and EndpointSlices for
  catalog sync. Only a Job reads and creates Secrets (``secrets``).
- An unclear response is an error. A StatefulSet that is missing, is being deleted or has no replica
  count never counts as having zero replicas.
- The token and the CA are reread for each request, because the kubelet rotates them.
- Every request has a timeout and a size limit, follows no redirect, and sends the token only over TLS.
- Every error tells the operator what to do.

``replica.membership.operation.scaling`` acts on the scale. Callers retry failed requests themselves.
"""

from kvnode.server.replication.kubernetes.api import ApiServer

__all__ = ["ApiServer"]
