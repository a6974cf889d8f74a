"""``/v1/acl/templated-policy``: the built-in policy templates, and those that operators define.

Consul has only the built-in ones, so it lacks the routes that write.
"""

from collections.abc import Callable, Coroutine
from typing import Any

from kvnode.common import limits
from kvnode.common.gocompat.go_text import quote
from kvnode.common.net.api_error import ApiError
from kvnode.common.net.documents.acl import PolicyJson, TemplateJson
from kvnode.common.scheduling.steps import Steps
from kvnode.server.api.http.messages import Response
from kvnode.server.api.http.operations import Read, Request
from kvnode.server.api.http.parameters import BLOCKING
from kvnode.server.api.http.route_permissions import ACL_READ, ACL_WRITE
from kvnode.server.api.http.router import Priority, Route, declare
from kvnode.server.api.http.routes.access import acl_requests
from kvnode.server.api.http.routes.access.acl_crud import (
    CHANGING,
    AclChange,
    AclRows,
    plan_put,
    with_warning,
    within_limits,
)
from kvnode.server.core.acl.lookup import find, find_all, find_template
from kvnode.server.core.acl.models import KINDS, Template
from kvnode.server.core.acl.serializers import policy_json, synthetic_policy, template_json
from kvnode.server.core.acl.templates import TEMPLATES
from kvnode.server.core.store.acl_indexes import IndexedRows
from kvnode.server.core.store.commands.acl import read_acl_rows
from kvnode.server.replication.replica.facade import ReplicaFacade


class TemplateRoutes:
    """The handlers for templated policies."""

    def __init__(self, replica: ReplicaFacade, rows: AclRows) -> None:
        self._replica = replica
        self._rows = rows

    def routes(self) -> tuple[Route, ...]:
        """Return the routes that this class handles."""
        named, preview = "/v1/acl/templated-policy/name/", "/v1/acl/templated-policy/preview/"
        writes = (
            Route("PUT", named, self.write, CHANGING),
            Route("DELETE", named, self.delete, CHANGING),
        )
        return (
            Route("GET", "/v1/acl/templated-policies", self.templates, BLOCKING, needs=ACL_READ),
            Route("GET", named, self.template, BLOCKING, needs=ACL_READ),
            *declare(writes, needs=ACL_WRITE, priority=Priority.OPERATOR),
            Route("POST", preview, self.preview, BLOCKING, needs=ACL_READ, may_only_read=True),
        )

    def templates(self, request: Request) -> Read:
        """List the templated policies."""
        return self._rows.read(
            request,
            lambda source: [*TEMPLATES.values(), *find_all(source, Template)],
            lambda _, found: {template.row_id: template_json(template) for template in found},
        )

    def template(self, request: Request) -> Read:
        """Read a templated policy."""
        return self._read(request, template_json)

    def preview(self, request: Request) -> Read:
        """Preview the policy that a template generates for a name."""
        body = request.body or b"{}"

        def to_json(template: Template) -> PolicyJson:
            fields = acl_requests.decode_body(body, "TemplatedPolicyVariables")
            with acl_requests.decoding("TemplatedPolicyVariables"):
                name = acl_requests.checked_variable(template.row_id, fields.text("Name"))
            return policy_json(synthetic_policy(template, name))

        return self._read(request, to_json)

    def _read(
        self, request: Request, to_json: Callable[[Template], PolicyJson | TemplateJson]
    ) -> Read:
        name = request.name
        return self._rows.read(
            request,
            lambda source: find_template(source, name),
            lambda _, template: to_json(template),
            ApiError(400, f"Invalid templated policy Name: {quote(name)}"),
        )

    def write(self, request: Request) -> Coroutine[Any, Any, Response]:
        """Create or replace a templated policy. Tokens that link it get the new rules."""
        fields = acl_requests.decode_body(request.body, "Template")
        template = acl_requests.read_template(fields, _own_name(request))

        def plan(source: IndexedRows) -> Steps[AclChange]:
            existing = find(source, Template, template.row_id)
            if existing is None:
                with acl_requests.decoding("Template"):
                    limits.TEMPLATES.check(len(list(read_acl_rows(source, KINDS[Template]))) + 1)
            change = with_warning(plan_put(existing, template, template_json), template)
            return within_limits(source, existing, template, change)

        return self._rows.change_in_slices(request, plan)

    def delete(self, request: Request) -> Read:
        """Delete a templated policy. Tokens that link it are denied until it exists again."""
        return self._rows.remove(Template, _own_name(request), request)


def _own_name(request: Request) -> str:
    return acl_requests.own_template_name(
        acl_requests.require_name(request, "templated policy Name")
    )
