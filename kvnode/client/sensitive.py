"""Reads and writes the marks of sensitive keys (see ``kvnode.common.sensitive``)."""

from kvnode.client.failures import ForeignRejection
from kvnode.client.network.requester import Requester
from kvnode.client.origin import with_metadata
from kvnode.client.results import Answer, parse_boolean, parse_keys
from kvnode.client.routes import Consistency, kv_path, make_query, require_key
from kvnode.common.sensitive import NO_MARKS, Marks
from kvnode.errors import BadRequest, Reason


async def read_marks(requester: Requester, consistency: Consistency = "default") -> Answer[Marks]:
    """Return the marks that concern the token. Consul and older versions have none, and the index 0.

    Read them after the values that they are to cover, because a copy gets its mark together with its value.
    """
    try:
        reply = await requester.request("GET", "/v1/sensitive", make_query(consistency), safe=True)
    except BadRequest as error:
        # A proxy's 404 does not show that the cluster behind it has no marks.
        is_older = error.reason == Reason.UNKNOWN_ROUTE and not isinstance(error, ForeignRejection)
        if is_older or await requester.is_consul():
            return with_metadata(NO_MARKS, {})
        raise
    return with_metadata(Marks(frozenset(parse_keys(reply.body))), reply.headers)


async def write_mark(requester: Requester, method: str, name: str) -> bool:
    """Add a mark with PUT or remove it with DELETE, and return whether that changed anything."""
    await requester.require_kvnode("a sensitive mark")
    path = kv_path(require_key(name), "/v1/sensitive/")
    return parse_boolean((await requester.request(method, path, safe=True)).body)


async def inherit_marks(requester: Requester, marks: Marks) -> None:
    """Add the marks that the cluster lacks, unless it has no such feature."""
    if marks.names - {""} and (present := await read_marks(requester)).index:
        for name in present.value.lacking(marks):
            await write_mark(requester, "PUT", name)
