"""The result of verifying a bearer token."""

from collections.abc import Mapping
from typing import Any, NamedTuple

from kvnode.server.core.acl.models import Person


class Identity(NamedTuple):
    """The verified attributes of a client."""

    fields: Mapping[str, Any]
    """The document that selectors are evaluated on. A claim that is missing or null is absent from it."""
    variables: Mapping[str, str]
    """The value of each ``${…}`` in a bind name. A missing claim is the empty string."""
    person: Person | None = None
    """Only an auth method of type ``oidc`` identifies a person."""


class LoginError(Exception):
    """A login failed. The message is sent to a client that has not been authenticated."""


class InvalidLoginRequest(LoginError):
    """An OIDC login failed because of the client's request, not because of the provider or the cluster."""
