"""``/v1/acl/templated-policy``: the built-in policy templates."""

from __future__ import annotations

from typing import Any, Final

from kvnode.acl.templates import TEMPLATES
from kvnode.gocompat.go_text import quote
from kvnode.http.messages import Response, json_response
from kvnode.http.operations import Request
from kvnode.http.parameters import DC, PRETTY
from kvnode.http.route_permissions import ACL_READ
from kvnode.http.router import Route
from kvnode.http.routes import acl_requests
from kvnode.http.routes.acl_serializers import policy_json, synthetic_policy
from kvnode.net.api_error import ApiError

_SCHEMA: Final = (
    '{"type":"object","properties":{"name":{"type":"string","minLength":1}},"required":["name"]}'
)


def routes() -> tuple[Route, ...]:
    """Return the templated-policy routes."""
    options, one = (PRETTY, DC), "/v1/acl/templated-policy/"
    return (
        Route("GET", "/v1/acl/templated-policies", _list, options, needs=ACL_READ),
        Route("GET", one + "name/", _read, options, needs=ACL_READ),
        Route("POST", one + "preview/", _preview, options, needs=ACL_READ, may_only_read=True),
    )


def _template_json(name: str) -> dict[str, Any]:
    template = TEMPLATES[name]
    return {
        "TemplateName": name,
        "Schema": _SCHEMA if template.is_named else "",
        "Template": template.text,
        "Description": template.description,
    }


def _list(_request: Request) -> Response:
    """List the templated policies."""
    return json_response({name: _template_json(name) for name in TEMPLATES})


def _name(request: Request) -> str:
    name = request.name
    if name not in TEMPLATES:
        raise ApiError(400, f"Invalid templated policy Name: {quote(name)}")
    return name


def _read(request: Request) -> Response:
    """Read a templated policy."""
    return json_response(_template_json(_name(request)))


def _preview(request: Request) -> Response:
    """Preview the policy that a template generates for a name."""
    template = _name(request)
    fields = acl_requests.decode_body(request.body or b"{}", "TemplatedPolicyVariables")
    with acl_requests.decoding("TemplatedPolicyVariables"):
        name = acl_requests.checked_variable(template, fields.text("Name"))
    return json_response(policy_json(synthetic_policy(template, name)))
