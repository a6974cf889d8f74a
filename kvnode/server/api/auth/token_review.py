"""Verifies a Kubernetes service account token with the API server's TokenReview API."""

import json
import re
from base64 import urlsafe_b64decode
from typing import Any, Final

from kvnode.errors import PermissionDenied
from kvnode.server.api.auth.fetch import FetchError, fetch_json
from kvnode.server.api.auth.identity import Identity
from kvnode.server.api.auth.method_config import KubernetesConfig

ACCOUNT_FIELDS: Final = ("namespace", "name", "uid")
DEFAULT_AUDIENCE: Final = "kvnode"
"""Accepted besides the API server's audience. A token for any other service is not, because that service
could use it to log in as the pod.
"""
_PATH: Final = "/apis/authentication.k8s.io/v1/tokenreviews"
_service_account: Final = re.compile(r"system:serviceaccount:([^:]+):([^:]+)").fullmatch


async def review(config: KubernetesConfig, bearer: str) -> Identity:
    """Return the identity of the service account that owns a token.

    Raises:
        PermissionDenied: The token is not valid, or its owner is not a service account.
        FetchError: The request failed, or the response is not a TokenReview.
    """
    audiences = list(config.audiences) or _default_audiences(bearer)
    request = {
        "apiVersion": "authentication.k8s.io/v1",
        "kind": "TokenReview",
        "spec": {"token": bearer} | ({"audiences": audiences} if audiences else {}),
    }
    response = await fetch_json(
        config.url + _PATH,
        config.ca_pem,
        request,
        config.reviewer_token,
        uses_proxy=config.uses_proxy,
    )
    status = _field(response, "status", dict)
    user, error = _field(status, "user", dict), _field(status, "error", str)
    account = _service_account(_field(user, "username", str))
    if not _field(status, "authenticated", bool) or error or account is None:
        reason = f": {error[:200]}" if error else ""
        raise PermissionDenied(lacks=f"a service account's token{reason}")
    # An authenticator that ignores audiences returns none of the requested ones.
    if audiences and not any(each in audiences for each in _field(status, "audiences", list)):
        raise PermissionDenied(lacks=f"a token for the audience {audiences[0]}")
    values = (*account.groups(), _field(user, "uid", str))
    fields = dict(zip(ACCOUNT_FIELDS, values, strict=True))
    variables = {f"serviceaccount.{name}": value for name, value in fields.items()}
    return Identity({"serviceaccount": fields}, variables)


def _default_audiences(bearer: str) -> list[str]:
    """Choose the audience to review from the unverified token. An empty list means the API server's."""
    try:
        claimed = json.loads(urlsafe_b64decode(bearer.split(".")[1] + "=="))["aud"]
    except ValueError, LookupError, TypeError, RecursionError:
        return []
    is_own = DEFAULT_AUDIENCE in (claimed if isinstance(claimed, list) else [claimed])
    return [DEFAULT_AUDIENCE] if is_own else []


def _field(document: dict[str, Any], name: str, wanted: type) -> Any:
    """Return a field of the given type, or that type's empty value if the field is missing."""
    value = document.get(name)
    if value is None:
        return wanted()
    if isinstance(value, wanted) and (not isinstance(value, str) or _is_encodable(value)):
        return value
    raise FetchError(f"the field {name} of the TokenReview is malformed")


def _is_encodable(text: str) -> bool:
    return text.encode("utf-8", "replace").decode() == text
