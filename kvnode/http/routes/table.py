"""Builds the node's route table."""

from __future__ import annotations

from prometheus_client import CollectorRegistry

from kvnode.auth.enforcer import AccessControl
from kvnode.catalog.ownership import Ownership
from kvnode.http import openapi
from kvnode.http.admission import AdmissionControl
from kvnode.http.context import HttpContext
from kvnode.http.restore_gate import gated
from kvnode.http.router import Route
from kvnode.http.routes import ui_api, unsupported
from kvnode.http.routes.acl import AclRoutes
from kvnode.http.routes.agent import AgentRoutes
from kvnode.http.routes.agent_token import AgentTokenRoute
from kvnode.http.routes.batch import BatchRoutes
from kvnode.http.routes.catalog import CatalogRoutes
from kvnode.http.routes.events import EventRoutes
from kvnode.http.routes.feed import Feeds
from kvnode.http.routes.health import HealthRoutes
from kvnode.http.routes.kv import KeyRoutes
from kvnode.http.routes.operator import OperatorRoutes
from kvnode.http.routes.pods import PodsRoute
from kvnode.http.routes.purge import PurgeRoute
from kvnode.http.routes.queries import QueryRoutes
from kvnode.http.routes.quotas import QuotaRoutes
from kvnode.http.routes.registration import RegistrationRoutes
from kvnode.http.routes.root_key import RootKeyRoutes
from kvnode.http.routes.search import SearchRoute
from kvnode.http.routes.session import SessionRoutes
from kvnode.http.routes.snapshot import SnapshotRoutes
from kvnode.http.routes.times import TimesRoute
from kvnode.http.routes.txn import TxnRoute
from kvnode.http.routes.ui import UiRoutes
from kvnode.http.routes.ui_overview import OverviewRoutes
from kvnode.http.routes.usage import UsageRoute
from kvnode.http.routes.write_log import WriteLogRoute


def build_routes(
    context: HttpContext,
    registry: CollectorRegistry,
    access: AccessControl | None = None,
    feeds: Feeds | None = None,
    usage: UsageRoute | None = None,
) -> tuple[Route, ...]:
    """Collect the routes of all modules, in the order in which the manual lists them."""
    replica, settings = context.replica, context.settings
    ownership = context.ownership or Ownership(settings)
    usage = usage or UsageRoute(
        context, AdmissionControl(connections_max=0, requests_max=0, bytes_max=0), access
    )
    routes = (
        *KeyRoutes(settings).routes(),
        *(feeds or Feeds(replica, settings)).routes(),
        *SessionRoutes(replica, settings, ownership).routes(),
        *TxnRoute(settings).routes(),
        *BatchRoutes(settings).routes(),
        *CatalogRoutes(settings).routes(),
        *RegistrationRoutes(replica, settings, context.local_health, ownership).routes(),
        *QueryRoutes(replica, access, settings).routes(),
        *EventRoutes(settings).routes(),
        *SnapshotRoutes(context, registry).routes(),
        *AgentRoutes(context, registry).routes(),
        *AgentTokenRoute(settings.node_name, access.agent_tokens if access else None).routes(),
        *OperatorRoutes(replica, settings).routes(),
        *PodsRoute(context).routes(),
        *QuotaRoutes(settings).routes(),
        *usage.routes(),
        *PurgeRoute(settings).routes(),
        *WriteLogRoute(settings).routes(),
        *SearchRoute(settings).routes(),
        *TimesRoute(context.changed_at).routes(),
        *HealthRoutes(context).routes(),
        *AclRoutes(replica, access, settings).routes(),
        *unsupported.routes(acl_enabled=access is not None),
        *UiRoutes(ui=settings.ui, root=not settings.root_key).routes(),
        *(ui_api.routes() if settings.ui else ()),
        *(OverviewRoutes(context).routes() if settings.ui else ()),
        *(RootKeyRoutes(context).routes() if settings.root_key else ()),
    )
    if settings.await_restore:
        routes = tuple(gated(route, replica) for route in routes)
    return openapi.with_description(routes)
