"""``/limits``: the rate limits of single tokens and addresses."""

import re
from functools import partial
from typing import Final

from kvnode.common.net.addresses import canonical_ip, is_ip
from kvnode.common.net.api_error import ApiError
from kvnode.common.net.documents.usage import LimitJson
from kvnode.server.api.auth.enforcer import AccessControl, enforced
from kvnode.server.api.auth.users import token_identity
from kvnode.server.api.http.messages import Response, json_response
from kvnode.server.api.http.operations import Read, Request, Write
from kvnode.server.api.http.parameters import CONSISTENT, DC, FLAG, STALE, Number, Parameter
from kvnode.server.api.http.route_permissions import OPERATOR_READ, OPERATOR_WRITE
from kvnode.server.api.http.router import Priority, Route, operator_route
from kvnode.server.api.http.unimplemented_options import SELECTORS
from kvnode.server.api.http.usage import DESCRIPTION_MAX
from kvnode.server.core.acl.builtin import ANONYMOUS_ID
from kvnode.server.core.acl.models import public_id_of
from kvnode.server.core.acl.permissions import Permission
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.store.client_limits import (
    CLIENT_LIMITS_MAX,
    NAME_CHARACTERS_MAX,
    RATE_SCALE,
    read_client_limits,
)
from kvnode.server.core.store.commands.client_limit import TOO_MANY_LIMITS, SetClientLimit
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.results import Result
from kvnode.server.replication.replica.facade import ReplicaFacade

_RATE_MAX: Final = 1_000_000
_BAD_RATE: Final = f"rate must be from {1 / RATE_SCALE} to {_RATE_MAX} requests per second"


def _scaled(rate: str) -> int:
    if not re.fullmatch(r"[0-9]{1,9}(\.[0-9]{1,20})?", rate):
        raise ValueError("invalid syntax")
    return round(float(rate) * RATE_SCALE)


_RATE: Final = Number(
    "rate",
    "The requests per second that each node starts for the client. Required.",
    {"type": "number", "minimum": 1 / RATE_SCALE, "maximum": _RATE_MAX},
    convert=_scaled,
    limits=(1, _RATE_MAX * RATE_SCALE),
    error=_BAD_RATE,
)
_DELETED: Final = Parameter(
    "deleted", "Accept the accessor ID of a token that no longer exists.", FLAG
)
_ACCESSOR: Final = re.compile(r"[0-9a-fA-F-]{36}")
_UNKNOWN_CLIENT: Final = (
    "the client is neither an IP address nor the accessor ID of an existing token"
)
"""It does not repeat the name, which may be a secret that was given by mistake."""


class ClientLimitRoutes:
    """The handlers that set, list and lift limits. No rate limit applies to them."""

    def __init__(self, replica: ReplicaFacade, access: AccessControl | None) -> None:
        self._replica = replica
        self._access = access

    def routes(self) -> tuple[Route, ...]:
        """Return the routes under ``/limits``."""
        route = partial(operator_route, priority=Priority.ESSENTIAL)
        # A node catches up before it grants ``OPERATOR_WRITE``, so the handlers see the latest tokens.
        write = partial(route, needs=OPERATOR_WRITE, rejects=SELECTORS)
        return (
            route("GET", "/limits", self.list_limits, (CONSISTENT, STALE, DC), needs=OPERATOR_READ),
            write("PUT", "/limits/", self.put, (_RATE, _DELETED, DC)),
            write("DELETE", "/limits/", self.delete, (DC,)),
        )

    def list_limits(self, request: Request) -> Read:
        """List the rate limits of tokens and addresses."""

        def respond(store: ReadableStore, *_: object) -> Response:
            limits = sorted(read_client_limits(store.engine).values(), key=lambda limit: limit.name)
            document: list[LimitJson] = [
                {
                    "Client": limit.name,
                    "Kind": "token" if limit.accessor else "address",
                    "RequestsPerSecond": limit.rate,
                    "Description": self._description(limit.accessor, request.secret),
                }
                for limit in limits
            ]
            return json_response(document)

        return Read(request.options.validated(), respond, v1=False)

    def put(self, request: Request) -> Write:
        """Limit the request rate of a token or an address."""
        scaled_rate = _RATE.parse(request.options)
        if scaled_rate is None:
            raise ApiError(400, f"the parameter rate is required; the {_BAD_RATE}")
        if request.name == ANONYMOUS_ID:
            raise ApiError(400, "the anonymous token cannot be limited; limit the client's address")
        if len(request.name) > NAME_CHARACTERS_MAX:
            raise ApiError(
                400,
                f"the client's name has {len(request.name)} characters; the limit is {NAME_CHARACTERS_MAX}",
            )
        client = self._resolve(request.name)
        if (
            client is None
            and _DELETED.is_on(request.options)
            and self._may_be_accessor(request.name)
        ):
            client = request.name, request.name
        if client is None:
            raise ApiError(400, f"{_UNKNOWN_CLIENT}; kvnode usage --clients shows both")
        return Write(SetClientLimit(*client, scaled_rate), _respond, False)

    def delete(self, request: Request) -> Write:
        """Lift the rate limit of a token or an address."""
        client = self._resolve(request.name)
        if client is None:
            raise ApiError(400, f"{_UNKNOWN_CLIENT}; kvnode limit list shows the limited clients")
        return Write(SetClientLimit(*client, 0), _respond, False)

    def _description(self, accessor: str, secret: str) -> str:
        """Return a token's description, or an empty string if it is deleted or the caller may not read it."""
        access = enforced(self._access)
        if not (accessor and access and access.allows(secret, Permission("acl", Access.READ))):
            return ""
        token = access.by_accessor(self._replica.store.engine, accessor)
        return "" if token is None else token.description[:DESCRIPTION_MAX]

    def _may_be_accessor(self, name: str) -> bool:
        """Whether a name has the format of an accessor ID, and is not a secret."""
        access = enforced(self._access)
        if access is None or not _ACCESSOR.fullmatch(name):
            return False
        return not any(map(access.find_token, _spellings(name)))

    def _resolve(self, name: str) -> tuple[str, str] | None:
        """Return ``ClientLimit.client`` and ``accessor`` for an address or an accessor ID, or None."""
        if is_ip(name):
            return canonical_ip(name), ""
        return next(filter(None, map(self._resolve_accessor, _spellings(name))), None)

    def _resolve_accessor(self, name: str) -> tuple[str, str] | None:
        store = self._replica.store
        for limit in store.client_limits.values():  # a limit outlives the token that named it
            if limit.name == name:
                return limit.client, name
        access = enforced(self._access)
        if access is None:
            return None
        token = access.by_accessor(store.engine, name)
        if token is None or not public_id_of(token):
            return None
        return token_identity(token), token.row_id


def _spellings(name: str) -> tuple[str, ...]:
    """Return the spellings of a UUID, the exact one first, because a token's creator may choose its IDs."""
    return name, name.lower(), name.upper()


def _respond(result: Result) -> Response:
    if result.value == TOO_MANY_LIMITS:
        raise ApiError(
            409,
            f"the cluster has {CLIENT_LIMITS_MAX} client limits, which is the maximum; delete one first",
        )
    return json_response(result.value)
