"""Implements ``await_restore``: a new cluster serves no data until a snapshot has been restored.

Otherwise clients would act on the empty store, one write would make ``restore --once`` fail, and a
backup of the empty store would become the newest one. The node stays ready, because the restore reaches it
through the same Service, and because Helm and Argo CD start the restore only when the pods are ready.
"""

from kvnode.server.api.http.route_checks import with_check
from kvnode.server.api.http.router import Route
from kvnode.server.replication.replica.facade import ReplicaFacade


def gated(route: Route, replica: ReplicaFacade) -> Route:
    """Return a route that fails until the store has been restored, unless the restore may need it."""
    if route.before_restore:
        return route
    return with_check(route, lambda: replica.store.require_restore())
