"""Names the tokens that have made changes. The cluster records only their accessor IDs."""

from collections import Counter
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import datetime
from typing import Any

from kvnode.cli.concurrency import map_concurrently
from kvnode.cli.hints import hint
from kvnode.client import KvnodeClient
from kvnode.errors import BadRequest, PermissionDenied


class AuthorLabels:
    """The labels of the authors in one listing."""

    def __init__(self, names: Mapping[str, str]) -> None:
        """``names`` is the result of ``author_names``. A description that recurs gets the accessor ID."""
        uses = Counter(map(_appearance, names.values()))
        self._labels = {
            accessor: name if uses[_appearance(name)] == 1 else f"{name} ({accessor})"
            for accessor, name in names.items()
        }

    def of(self, accessor: str, person: str) -> str:
        """Return a person's name with the start of the accessor ID, or else the token's description or ID."""
        return f"{person} ({accessor[:8]})" if person else self._labels.get(accessor, accessor)


def _appearance(name: str) -> str:
    return " ".join(name.casefold().split())


async def read_changes(kv: KvnodeClient, **query: Any) -> Any:
    """Return the response of ``GET /v1/changes``. Empty parameters are omitted."""
    await kv.requester.require_kvnode("the record of changes")
    given = [
        (name, value.isoformat() if isinstance(value, datetime) else str(value))
        for name, value in query.items()
        if value not in (None, "")
    ]
    return (await kv.requester.request("GET", "/v1/changes", given, safe=True)).json()


async def _deleted_tokens(kv: KvnodeClient, name: str) -> list[dict[str, Any]]:
    """Return the deleted tokens that the record has with this ID, or with this in their description."""
    found = await read_changes(kv, kind="token,login", name=name, limit=0)
    return [change["Old"] for change in found["Changes"] if not change["New"]]


async def author_names(
    kv: KvnodeClient, accessors: Iterable[str], *, explains: bool = False
) -> dict[str, str]:
    """Return the descriptions of the tokens that the caller may read, including deleted ones.

    With ``explains``, a hint names the permission if the caller lacks it.
    """

    async def read(accessor: str) -> None:
        try:
            token = await kv.acl_get("token", accessor)
            tokens.extend([token] if token else await _deleted_tokens(kv, accessor))
        except BadRequest as error:
            errors.append(error)

    tokens = []
    errors: list[BadRequest] = []
    with suppress(BadRequest):
        tokens.append(await kv.acl_self())
    await map_concurrently(read, set(accessors) - {token.get("AccessorID") for token in tokens})
    if explains and any(isinstance(each, PermissionDenied) and each.permission for each in errors):
        hint('authors are shown by accessor ID; a token with acl = "read" sees their descriptions')
    return {
        token["AccessorID"]: token["Description"] for token in tokens if token.get("Description")
    }


async def accessor_of(kv: KvnodeClient, description: str) -> str:
    """Find a token by its description, which the table shows but the history does not have."""

    def matching(tokens: Iterable[Mapping[str, Any]]) -> set[str]:
        return {
            token["AccessorID"]
            for token in tokens
            if token.get("Description", "").casefold() == description.casefold()
        }

    accessors: set[str] = set()
    with suppress(BadRequest):
        accessors |= matching([await kv.acl_self()])
        accessors |= matching(await kv.acl_list("token"))
        accessors = accessors or matching(await _deleted_tokens(kv, description))
    if len(accessors) > 1:
        raise BadRequest(
            f"several tokens have the description {description!r}; pass an accessor ID instead"
        )
    return min(accessors, default="")
