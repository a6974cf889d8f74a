"""The ACL administration methods of ``KvnodeClient``.

ACL objects are dictionaries with the fields of the HTTP API, as in the files of ``kvnode acl apply``.
"""

import json
from collections.abc import Mapping, Sequence
from typing import Any, Final, Literal

from kvnode.client.network.requester import Requester
from kvnode.client.results import expecting
from kvnode.client.routes import make_query, path_segment
from kvnode.errors import BadRequest, PermissionDenied, Reason

AclKind = Literal["policy", "role", "token", "auth-method", "binding-rule", "templated-policy"]

_PLURALS: Final = {
    "policy": "policies",
    "role": "roles",
    "token": "tokens",
    "auth-method": "auth-methods",
    "binding-rule": "binding-rules",
    "templated-policy": "templated-policies",
}


class Acl:
    """The base class of ``KvnodeClient`` with its methods for ACL administration."""

    requester: Requester

    async def acl_bootstrap(self) -> dict[str, Any]:
        """Create the first management token, and return it. This succeeds only once."""
        return await self._object("PUT", "/v1/acl/bootstrap")

    async def acl_list(self, /, kind: AclKind, **filters: str) -> tuple[dict[str, Any], ...]:
        """Return all policies, roles, tokens, auth methods, binding rules or templated policies.

        ``filters`` are query parameters of the route, such as ``policy=ID`` or ``authmethod=NAME``.
        """
        path = f"/v1/acl/{_PLURALS[_checked(kind)]}"
        is_map = kind == "templated-policy"  # Consul before 1.17 has none, and returns 404
        reply = await self.requester.request(
            "GET", path, make_query(**filters), safe=True, allow_missing=is_map
        )
        with expecting("ACL objects", reply.body, is_shown=False):
            if is_map:
                return () if reply.status == 404 else tuple(map(dict, _parse(reply.body).values()))
            return tuple(map(dict, json.loads(reply.body) or ()))

    async def acl_get(
        self, kind: AclKind, object_id: str = "", *, name: str = ""
    ) -> dict[str, Any] | None:
        """Return an ACL object by its ID or its name, or None if it does not exist.

        A token's ID is its ``AccessorID``, and that of an auth method or a templated policy is its name.
        """
        if bool(object_id) == bool(name):
            raise BadRequest("pass either an ID or a name")
        if name and kind in ("token", "binding-rule"):
            raise BadRequest(f"a {kind} has no name; pass its ID")
        if kind == "templated-policy":  # its route does not return 404
            templates = await self.acl_list(kind)
            return next(
                (one for one in templates if one["TemplateName"] == (object_id or name)), None
            )
        path = _path(kind, object_id or name, by_name=bool(name) and kind != "auth-method")
        try:
            reply = await self.requester.request("GET", path, safe=True, allow_missing=True)
        except PermissionDenied as error:
            if error.reason != Reason.ACL_NOT_FOUND:
                raise
            # The server reports an unknown caller in the same way. In that case, this raises again.
            await self.acl_self()
            return None
        return None if reply.status == 404 else _parse(reply.body)

    async def acl_create(self, kind: AclKind, fields: Mapping[str, Any]) -> dict[str, Any]:
        """Create an ACL object, and return it. The result contains a token's ``SecretID``.

        await client.acl_create("token", {"Policies": [{"Name": "shop"}]})
        """
        if kind == "templated-policy":
            return await self.acl_update(kind, fields.get("TemplateName", ""), fields)
        return await self._object("PUT", f"/v1/acl/{_checked(kind)}", fields)

    async def acl_update(
        self,
        kind: AclKind,
        object_id: str,
        fields: Mapping[str, Any],
        *,
        keep_management: bool = False,
        cas: int | None = None,
    ) -> dict[str, Any]:
        """Replace an ACL object, and return it. Omitted fields are cleared.

        With ``keep_management``, kvnode rejects a change after which no token could manage the ACLs.
        With ``cas``, it rejects the change unless the object has this ``ModifyIndex``. Consul ignores both.
        """
        try:
            return await self._object(
                "PUT", _path(kind, object_id), fields, _guard(keep_management, cas)
            )
        except BadRequest as error:
            if kind == "templated-policy" and error.reason == Reason.METHOD_NOT_ALLOWED:
                raise BadRequest("defining a template requires a kvnode server") from error
            raise

    async def acl_delete(
        self,
        kind: AclKind,
        object_id: str,
        *,
        keep_management: bool = False,
        cas: int | None = None,
    ) -> None:
        """Delete an ACL object. See ``acl_update`` for the conditions."""
        await self.requester.request("DELETE", _path(kind, object_id), _guard(keep_management, cas))

    async def acl_clone_token(self, accessor_id: str, *, description: str = "") -> dict[str, Any]:
        """Create a token with the permissions of another one, and return it."""
        path = _path("token", accessor_id) + "/clone"
        return await self._object("PUT", path, {"Description": description})

    async def acl_self(self) -> dict[str, Any]:
        """Return the token that this client uses."""
        return await self._object("GET", "/v1/acl/token/self")

    async def login(
        self, auth_method: str, bearer_token: str, *, meta: Mapping[str, str] | None = None
    ) -> dict[str, Any]:
        """Exchange a bearer token for an ACL token, and return it.

        This client does not use the new token. To log in automatically, pass ``auth_method`` to the client.
        """
        document = {
            "AuthMethod": auth_method,
            "BearerToken": bearer_token.strip(),
            "Meta": dict(meta or {}),
        }
        return await self._object("POST", "/v1/acl/login", document)

    async def logout(self) -> None:
        """Revoke the token that this client uses. A login must have created it."""
        await self.requester.request("POST", "/v1/acl/logout")

    async def _object(
        self,
        method: str,
        path: str,
        fields: Mapping[str, Any] | None = None,
        query: Sequence[tuple[str, str]] = (),
    ) -> dict[str, Any]:
        body = None if fields is None else json.dumps(dict(fields)).encode()
        reply = await self.requester.request(method, path, query, body=body, safe=method == "GET")
        return _parse(reply.body)


def _guard(keep_management: bool, cas: int | None) -> list[tuple[str, str]]:
    query = [("keep-management", "")] if keep_management else []
    return query if cas is None else [*query, ("if-index", str(cas))]


def _checked(kind: str) -> str:
    if kind not in _PLURALS:
        raise BadRequest(f"{kind!r} is not a kind of ACL object; use {', '.join(_PLURALS)}")
    return kind


def _path(kind: str, object_id: str, *, by_name: bool = False) -> str:
    by_name = by_name or kind == "templated-policy"
    return f"/v1/acl/{_checked(kind)}/{'name/' if by_name else ''}{path_segment(object_id, 'ID')}"


def _parse(body: bytes) -> dict[str, Any]:
    with expecting("an ACL object", body, is_shown=False):
        return dict(json.loads(body))
