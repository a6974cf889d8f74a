"""Names the tokens that have made changes. The cluster records only their accessor IDs."""

from collections.abc import Iterable, Mapping
from contextlib import suppress

from kvnode.cli.concurrency import map_concurrently
from kvnode.client import KvnodeClient
from kvnode.errors import BadRequest


def author_label(accessor: str, person: str, names: Mapping[str, str]) -> str:
    """Return a person's name with the start of the accessor ID, or else the token's description or ID."""
    return f"{person} ({accessor[:8]})" if person else names.get(accessor) or accessor


async def author_names(kv: KvnodeClient, accessors: Iterable[str]) -> dict[str, str]:
    """Return the descriptions of the tokens that exist and that the caller may read."""

    async def read(accessor: str) -> None:
        with suppress(BadRequest):
            tokens.append(await kv.acl_get("token", accessor) or {})

    tokens = []
    with suppress(BadRequest):
        tokens.append(await kv.acl_self())
    await map_concurrently(read, set(accessors) - {token.get("AccessorID") for token in tokens})
    return {
        token["AccessorID"]: token["Description"] for token in tokens if token.get("Description")
    }


async def accessor_of(kv: KvnodeClient, description: str) -> str:
    """Find a token by its description, which the table shows but the history does not have."""
    tokens = []
    with suppress(BadRequest):
        tokens.append(await kv.acl_self())
        tokens += await kv.acl_list("token")
    accessors: set[str] = {
        token["AccessorID"]
        for token in tokens
        if token.get("Description", "").casefold() == description.casefold()
    }
    if len(accessors) > 1:
        raise BadRequest(
            f"several tokens have the description {description!r}; pass an accessor ID instead"
        )
    return min(accessors, default="")
