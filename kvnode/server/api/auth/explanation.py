"""Explains the outcome of a login's binding rules to the person, and in the log."""

import json
from collections.abc import Iterable, Sequence
from typing import Final

from kvnode.common import limits
from kvnode.common.gocompat.go_text import quote
from kvnode.errors import PermissionDenied
from kvnode.server.api.auth.bindings import Outcome
from kvnode.server.api.auth.identity import Identity

_ITEMS_MAX: Final = 10
_VALUE_CHARACTERS_MAX: Final = 80


def denial(identity: Identity, outcomes: Sequence[Outcome]) -> PermissionDenied:
    """Return the error for a login that is granted nothing.

    It quotes the client's own claims, but no rule, because reading those requires ``acl:read``. An
    application gets Consul's message, unless a rule that only kvnode has skipped one of its values.
    """
    skipped = [f"{_shown(each.value)} {each.reason}" for one in outcomes for each in one.skipped]
    if not (skipped or identity.person):
        return PermissionDenied(lacks="a binding rule")
    if any(outcome.bindings for outcome in outcomes):
        detail = "A rule names a role or policy that does not exist"
    elif skipped:
        detail = f"Skipped: {_listed(skipped)}"
    else:
        detail = f"The provider sent {_listed(_claims(identity)) or 'none of the mapped claims'}"
    return PermissionDenied(
        "Permission denied: no binding rule matches your account; ask the cluster's operator for "
        f"access. {detail}",
        lacks="a binding rule",
    )


def recorded_claims(identity: Identity) -> str:
    """Return the claims to store in a token, or an empty string if they are too long or not a person's.

    An application's login can be explained from its bearer token, but a person never sees the ID token.
    """
    if identity.person is None:
        return ""
    encoded = json.dumps(identity.fields, separators=(",", ":"), sort_keys=True)
    return encoded if len(encoded) <= limits.TOKEN_CLAIMS.maximum else ""


def _claims(identity: Identity) -> Iterable[str]:
    for name, value in identity.fields.get("value", {}).items():
        yield f"{name} {_shown(value)}"
    for name, values in identity.fields.get("list", {}).items():
        yield f"{name} [{_listed(map(_shown, values))}]"


def _shown(value: str) -> str:
    return quote(value[:_VALUE_CHARACTERS_MAX])


def _listed(items: Iterable[str]) -> str:
    distinct = list(dict.fromkeys(items))
    omitted = len(distinct) - _ITEMS_MAX
    return ", ".join(distinct[:_ITEMS_MAX]) + (f" and {omitted} more" if omitted > 0 else "")
