"""Builds the node's route table."""

from prometheus_client import CollectorRegistry

from kvnode.server.api.auth.enforcer import AccessControl
from kvnode.server.api.http import openapi
from kvnode.server.api.http.admission import AdmissionControl
from kvnode.server.api.http.context import HttpContext
from kvnode.server.api.http.restore_gate import gated
from kvnode.server.api.http.router import Route, declare
from kvnode.server.api.http.routes import unsupported
from kvnode.server.api.http.routes.access import agent_token
from kvnode.server.api.http.routes.access.acl import AclRoutes
from kvnode.server.api.http.routes.history import admin_changes, purge, times, write_log
from kvnode.server.api.http.routes.history.feed import Feeds
from kvnode.server.api.http.routes.keys import applied, quotas, search, sensitive
from kvnode.server.api.http.routes.keys.batch import BatchRoutes
from kvnode.server.api.http.routes.keys.kv import KeyRoutes
from kvnode.server.api.http.routes.keys.plan import PlanRoutes
from kvnode.server.api.http.routes.keys.txn import TxnRoute
from kvnode.server.api.http.routes.operations import member_settings, pods, usage
from kvnode.server.api.http.routes.operations.agent import AgentRoutes
from kvnode.server.api.http.routes.operations.client_limits import ClientLimitRoutes
from kvnode.server.api.http.routes.operations.operator import OperatorRoutes
from kvnode.server.api.http.routes.operations.probes import HealthRoutes
from kvnode.server.api.http.routes.operations.snapshot import SnapshotRoutes
from kvnode.server.api.http.routes.services import health_changes
from kvnode.server.api.http.routes.services.agent_reads import AgentReadRoutes
from kvnode.server.api.http.routes.services.agent_requests import AgentRequests
from kvnode.server.api.http.routes.services.catalog_reads import CatalogRoutes
from kvnode.server.api.http.routes.services.events import EventRoutes
from kvnode.server.api.http.routes.services.queries import QueryRoutes
from kvnode.server.api.http.routes.services.registration import RegistrationRoutes
from kvnode.server.api.http.routes.sessions import lock_list, session_creators
from kvnode.server.api.http.routes.sessions.session import SessionRoutes
from kvnode.server.api.http.routes.web import ui, ui_api, ui_overview
from kvnode.server.api.http.routes.web.root_key import RootKeyRoutes
from kvnode.server.core.catalog.ownership import Ownership


def build_routes(
    context: HttpContext,
    registry: CollectorRegistry,
    access: AccessControl | None = None,
    feeds: Feeds | None = None,
    admission: AdmissionControl | None = None,
) -> tuple[Route, ...]:
    """Collect the routes of all modules, in the order in which the manual lists them."""
    replica, settings = context.replica, context.settings
    agent = AgentRequests(replica, context.ownership or Ownership(settings))
    admission = admission or AdmissionControl(connections_max=0, requests_max=0, bytes_max=0)
    routes = (
        *KeyRoutes(settings).routes(),
        *(feeds or Feeds(replica, settings)).routes(),
        *SessionRoutes(settings, agent, access).routes(),
        *lock_list.routes(context.least_age),
        *session_creators.routes(access),
        *TxnRoute(settings).routes(),
        *BatchRoutes(settings).routes(),
        *PlanRoutes(settings, lambda: replica.status().cluster_id).routes(),
        *applied.routes(settings),
        *CatalogRoutes(settings).routes(),
        *health_changes.routes(context),
        *RegistrationRoutes(replica, settings, context.local_health, agent).routes(),
        *AgentReadRoutes(settings, context.local_health, agent).routes(),
        *QueryRoutes(replica, access, settings).routes(),
        *EventRoutes(settings).routes(),
        *SnapshotRoutes(context, registry, access).routes(),
        *AgentRoutes(context, registry, access).routes(),
        *agent_token.routes(settings.node_name, access),
        *OperatorRoutes(replica, settings, access).routes(),
        *declare(pods.routes(context), before_acls=True),
        *member_settings.routes(),
        *quotas.routes(settings),
        *ClientLimitRoutes(replica, access).routes(),
        *usage.routes(context, admission, access),
        *admin_changes.routes(),
        *purge.routes(settings),
        *write_log.routes(settings, access),
        *search.routes(settings),
        *sensitive.routes(settings),
        *times.routes(context.changed_at),
        *declare(HealthRoutes(context).routes(), before_acls=True),
        *AclRoutes(replica, access, settings).routes(),
        *unsupported.routes(access),
        *declare(ui.routes(ui=settings.ui, root=not settings.root_key), before_acls=True),
        *(ui_api.routes(context) if settings.ui else ()),
        *(ui_overview.routes(context) if settings.ui else ()),
        *(RootKeyRoutes(context).routes() if settings.root_key else ()),
    )
    if settings.await_restore:
        routes = tuple(gated(route, replica) for route in routes)
    return openapi.with_openapi_route(routes)
