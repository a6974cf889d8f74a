"""Finds the markers of ``kvnode lock --once-per`` whose jobs a copy or a move would let run again."""

from contextlib import suppress

from kvnode.client.network.requester import Requester
from kvnode.client.planning.sources import read_key
from kvnode.client.results import parse_keys
from kvnode.client.routes import kv_path, make_query
from kvnode.client.run_markers import has_marker_name, is_live
from kvnode.errors import PermissionDenied


async def describe_lost_marker(
    requester: Requester, verb: str, source: str, target: str, *, recurse: bool, overwrite: bool
) -> str:
    """Return a message if a transfer replaces or moves a live marker."""
    if not (source and (overwrite or verb == "move")):
        return ""
    with suppress(PermissionDenied):  # the write reports it, if it needs the permission too
        sources = [source]
        if recurse:
            query = make_query(keys=True)
            reply = await requester.request(
                "GET", kv_path(source), query, safe=True, allow_missing=True
            )
            sources = list(parse_keys(reply.items))
        lost = dict.fromkeys(sources if verb == "move" else (), "moving")
        lost |= {target + key[len(source) :]: "replacing" for key in sources if overwrite}
        for key in filter(has_marker_name, lost):
            if (marker := await read_key(requester, key)) and is_live(marker):
                return (
                    f"{key} records a run of a job with a once-per period, and {lost[key]} it lets the job "
                    "run again; an import from that folder leaves it alone"
                )
    return ""
