"""``/v1/health/changes``: each instance's status, and when and how often its checks changed."""

from collections import defaultdict
from collections.abc import Iterator
from functools import cache, partial
from typing import Any, Final

from kvnode.common.scheduling.steps import Steps
from kvnode.server.api.http.context import HttpContext
from kvnode.server.api.http.listing.json_stream import Document, Items, never_reused
from kvnode.server.api.http.operations import Listing, Read, Request
from kvnode.server.api.http.parameters import DC, PRETTY, Parameter
from kvnode.server.api.http.router import Route, data_route
from kvnode.server.core.acl.filtered_store import unfiltered_catalog
from kvnode.server.core.store.catalog_reads import CatalogReader
from kvnode.server.core.store.encoding.catalog import CRITICAL, PASSING, WARNING, Check, fold
from kvnode.server.core.store.view import View

RECENT_S: Final = 600.0
_SERVICE: Final = Parameter("service", "Only the instances of this service.")


def routes(context: HttpContext) -> tuple[Route, ...]:
    """Return the route."""

    def changes(request: Request) -> Read:
        """List when the checks of each instance last changed, as far as this node knows."""
        options = request.options.validated().fresh()  # stale data would overstate the ages
        name = _SERVICE.text(options) or ""
        read = partial(_read, context, name)
        listing = Listing(Document(("health changes", name), read, options.pretty, never_reused))
        return Read(options, lambda *_: listing)

    return (data_route("GET", "/v1/health/changes", changes, (_SERVICE, DC, PRETTY)),)


def _read(context: HttpContext, name: str, view: View) -> tuple[int, Items]:
    return view.meta.data_index, Items(_each_instance(context, name, view))


def _each_instance(context: HttpContext, name: str, view: View) -> Iterator[dict[str, Any] | None]:
    recent_after = context.recent_after(RECENT_S)
    summary = yield from context.replica.check_changes.summary(recent_after or 0)
    catalog, whole = view.catalog(), unfiltered_catalog(view)
    index_of = cache(whole.index)
    node, is_visible, of_node, of_services = "", False, list[Check](), dict[bytes, list[Check]]()
    for service in catalog.each_service_named(None, name) if name else catalog.each_service():
        if service is not None and service.node != node:
            node, is_visible = service.node, catalog.node(service.node) is not None
            of_node = whole.checks_of(node, "")
            if is_visible and not name:
                of_services = yield from _checks_by_service(whole, node)
        if service is None or not is_visible:
            yield None
            continue
        checks = of_node + (
            whole.checks_of(node, service.service_id)
            if name
            else of_services.get(fold(service.service_id), [])
        )
        item: dict[str, Any] = {
            "Node": service.node,
            "ServiceID": service.service_id,
            "ServiceName": service.name,
            "Status": _worst_status(checks),
        }
        index = summary.last_index(service, checks, index_of(f"service.{service.name}"))
        if (age_s := context.least_age(index)) is not None:
            item["UnchangedSeconds"] = int(age_s)
        if recent_after is not None:
            item["RecentChanges"] = summary.count(service)
        yield item


def _checks_by_service(catalog: CatalogReader, node: str) -> Steps[dict[bytes, list[Check]]]:
    """Read a node's checks in one scan, which is several times as fast as one for each instance."""
    checks = defaultdict(list)
    for check in catalog.each_check(node):
        if check is not None:
            checks[fold(check.service_id)].append(check)
        yield
    return checks


def _worst_status(checks: list[Check]) -> str:
    failing = {check.status for check in checks} - {PASSING}
    return PASSING if not failing else WARNING if failing == {WARNING} else CRITICAL
