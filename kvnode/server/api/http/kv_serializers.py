"""Encodes KV entries, their revisions, and sessions as JSON.

Entries are formatted by hand, because this is the node's hottest serialization path.
"""

from binascii import b2a_base64
from time import gmtime
from typing import Final

from kvnode.common.gocompat.go_text import format_duration
from kvnode.server.api.http.messages import json_string
from kvnode.server.core.store.encoding.history import Stamp
from kvnode.server.core.store.encoding.records import DELETE, Cause, KVPair, Session
from kvnode.server.core.store.past import Revisions


def entry_json(pair: KVPair) -> bytes:
    """Encode one entry. The field order is part of the API."""
    key, value, flags, create_index, modify_index, lock_index, session = pair
    encoded = b'"%b"' % b2a_base64(value, newline=False) if value else b"null"
    holder = b'"Session":"%b",' % session.encode() if session else b""
    return (
        b'{"LockIndex":%d,"Key":%b,"Flags":%d,"Value":%b,%b"CreateIndex":%d,"ModifyIndex":%d}'
        % (lock_index, json_string(key), flags, encoded, holder, create_index, modify_index)
    )


def timed_entry_json(pair: KVPair, ttl: tuple[int, int] | None) -> bytes:
    """Encode one entry for ``?ttl``, with the fields ``TTL`` and ``TTLIndex`` if it has a TTL.

    ``ttl`` holds the index at which the TTL started and its length in nanoseconds.
    """
    entry = entry_json(pair)
    if ttl is None:
        return entry
    since, ttl_ns = ttl
    return b'%b,"TTL":"%b","TTLIndex":%d}' % (entry[:-1], format_duration(ttl_ns).encode(), since)


def session_json(session: Session) -> bytes:
    """Encode one session. The field order is part of the API."""
    services = [
        b'{"ID":%b,"Namespace":%b}' % (_string(name), _string(space))
        for name, space in session.service_checks
    ]
    return (
        b'{"ID":%b,"Name":%b,"Node":%b,"LockDelay":%d,"Behavior":"%b","TTL":%b,"NodeChecks":[%b],'
        b'"ServiceChecks":%b,"CreateIndex":%d,"ModifyIndex":%d}'
        % (
            _string(session.session_id),
            _string(session.name),
            _string(session.node),
            session.lock_delay_ns,
            b"delete" if session.behavior == DELETE else b"release",
            _string(session.ttl),
            b",".join([_string(check) for check in session.node_checks]),
            b"[%b]" % b",".join(services) if services else b"null",
            session.create_index,
            session.modify_index,
        )
    )


def _string(value: str) -> bytes:
    return json_string(value.encode())


_CAUSES: Final = {
    int(cause): cause.name.lower().replace("_", "-").encode("ascii") for cause in Cause
}


def cause_json(cause: int) -> bytes:
    """Encode the cause of a change, such as ``"delete-tree"``, or ``null`` if it is no longer known."""
    if not cause:
        return b"null"
    return b'"%b"' % _CAUSES.get(cause, b"other")


def pair_json(pair: KVPair | None) -> bytes:
    """Encode an entry, or ``null`` for None."""
    return b"null" if pair is None else entry_json(pair)


def stamp_json(stamp: Stamp | None) -> bytes:
    """Encode ``Time``, ``Author`` and ``AuthorName`` as far as they are known, each with a leading comma."""
    if stamp is None:
        return b""
    seconds, microseconds = divmod(stamp.time_us, 1_000_000)
    fields = b',"Time":"%d-%02d-%02dT%02d:%02d:%02d.%03dZ"' % (
        *gmtime(seconds)[:6],
        microseconds // 1000,
    )
    if stamp.author:
        fields += b',"Author":' + json_string(stamp.author.encode())
    if stamp.author_name:
        fields += b',"AuthorName":' + json_string(stamp.author_name.encode())
    return fields


def revisions_json(revisions: Revisions) -> bytes:
    """Encode revisions as a JSON array, newest first."""
    return b"[%b]" % b",".join(
        b'{"Index":%d,"By":%b,"Entry":%b%b%b}'
        % (
            index,
            cause_json(cause),
            pair_json(pair),
            stamp_json(stamp),
            b',"Purged":true' * is_purged,
        )
        for index, cause, pair, stamp, is_purged in revisions.found
    )
