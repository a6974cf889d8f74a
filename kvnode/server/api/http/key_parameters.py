"""Declares the query parameters of the KV routes.

Each one must declare whether it ``selects``. A recursive delete, copy or purge rejects those that do, because
ignoring one would change more keys than the client meant.
"""

from typing import Final

from kvnode.common.gocompat.go_text import INT64_MAX, parse_duration_ns
from kvnode.server.api.http.parameters import (
    BOOLEAN,
    CONDITIONAL_HEADERS,
    DC,
    FLAG,
    IDEMPOTENCY_KEY,
    INTEGER,
    TEXT,
    Number,
    Parameter,
    consul_number,
    decimal,
    selector_names,
)
from kvnode.server.core.store.encoding.validation import INT64_MIN, UINT64_MAX

REVISIONS_DEFAULT: Final = 20
REVISIONS_MAX: Final = 1000
"""The maximum number of revisions in one response."""

# -- reads ----------------------------------------------------------------------------------------

RAW: Final = Parameter("raw", "Return only the raw value.", FLAG, selects=False)
RECURSE: Final = Parameter("recurse", "Apply to all keys under the prefix.", FLAG, selects=False)
AS_OF: Final = Parameter(
    "as_of",
    "Read the keys as they were at this index or RFC 3339 time. If the history lacks any of them, "
    "the status is 410.",
    selects=True,
)
PARTIAL: Final = Parameter(
    "partial",
    "With as_of and recurse: list what the history lacks, instead of failing.",
    BOOLEAN,
    selects=False,
)
LIMIT: Final = Number(
    "limit",
    "With keys or recurse: the page size. With history: the number of revisions, 20 by "
    "default and 1000 at most.",
    {"type": "integer", "minimum": 1},
    limits=(1, UINT64_MAX),
    error="Invalid limit: must be a positive integer",
    selects=True,
)
REVISIONS_LIMIT: Final = Number(
    LIMIT.name,
    LIMIT.description,
    limits=(1, REVISIONS_MAX),
    if_empty=REVISIONS_DEFAULT,
    error=f"Invalid limit: must be an integer from 1 to {REVISIONS_MAX}",
    selects=True,
)
"""The meaning of ``limit`` with ``history``."""
AFTER: Final = Parameter(
    "after",
    "With keys or recurse: start after this key. To get the next page, pass the value of "
    "X-Kvnode-Next-After.",
    selects=True,
)
REVERSE: Final = Parameter(
    "reverse", "With keys or recurse: list in descending order.", FLAG, selects=False
)
START: Final = Parameter(
    "start", "With keys or recurse: the lower bound of the key range (inclusive).", selects=True
)
END: Final = Parameter(
    "end", "With keys or recurse: the upper bound of the key range (exclusive).", selects=True
)
COUNT: Final = Parameter(
    "count", "With keys or recurse: return only the number of keys.", FLAG, selects=False
)
_PAGING: Final = (LIMIT, AFTER, REVERSE, START, END, COUNT)
PAGING_NAMES: Final = frozenset(parameter.name for parameter in _PAGING)
NAMES: Final = Parameter(
    "keys",
    "List only the key names under the prefix. Overrides recurse and raw.",
    FLAG,
    selects=False,
)
SEPARATOR: Final = Parameter(
    "separator",
    "With keys: truncate each name after the first separator that follows the prefix.",
    selects=True,
)
SEPERATOR: Final = Parameter("seperator", SEPARATOR.description, selects=True)
HISTORY: Final = Parameter(
    "history", "Return the key's recent revisions, newest first.", FLAG, selects=False
)
WITH_TTL: Final = Parameter(
    "ttl",
    "Include the TTL: TTL and TTLIndex in entries, and X-Kvnode-TTL for a single key.",
    FLAG,
    selects=False,
)
CHANGED_SINCE: Final = Number(
    "changed_since",
    "With recurse and limit: an entry whose ModifyIndex is at most this may have only that and its Key.",
    selects=False,
)
READS: Final = (NAMES, SEPARATOR, HISTORY, AS_OF, PARTIAL, CHANGED_SINCE, *_PAGING, WITH_TTL)


# -- writes ---------------------------------------------------------------------------------------

FLAGS: Final = consul_number(
    "flags", "An opaque number stored with the value. The default is 0.", selects=False
)
CAS: Final = consul_number(
    "cas",
    "Compare-and-set: write only if the ModifyIndex equals this. 0: only if the key is missing.",
    selects=False,
)
ACQUIRE: Final = Parameter(
    "acquire", "Acquire the key's lock with this session ID.", excludes="cas release", selects=False
)
RELEASE: Final = Parameter(
    "release", "Release the key's lock with this session ID.", excludes="cas", selects=False
)
LOCKS: Final = (ACQUIRE, RELEASE)
QUEUE: Final = Number(
    "queue",
    "With acquire: wait in the key's queue for up to this duration, 5s by default and 60s at most. "
    "Repeat the request until it succeeds.",
    TEXT,
    convert=parse_duration_ns,
    limits=(0, INT64_MAX),
    if_empty=5 * 10**9,
    selects=False,
)
IF_INDEX: Final = consul_number(
    "if-index", "Like cas, but for acquire and release.", excludes="cas", selects=False
)
TTL: Final = Number(
    "ttl",
    "Delete the key after this duration, such as 30s. By default it never expires.",
    TEXT,
    convert=parse_duration_ns,
    selects=False,
)
ADD: Final = Number(
    "add",
    "Atomically add this to the stored decimal integer and return the result. Takes no body.",
    INTEGER,
    convert=decimal(" *[-+]?[0-9]{1,25} *"),  # a plus sign in a query string is decoded as a space
    limits=(INT64_MIN, INT64_MAX),
    error="Invalid add {value}: must be an integer from -2^63 to 2^63-1",
    excludes="acquire copy flags if-index keep move overwrite recurse release",
    selects=False,
)
KEEP: Final = Parameter(
    "keep",
    "With acquire or release: keep the current value and flags. Takes no body.",
    FLAG,
    excludes="flags",
    selects=False,
)
COPY: Final = Parameter(
    "copy",
    "Copy this key (with recurse, this prefix) to the key in the path. Takes no body.",
    excludes="acquire flags if-index keep move release ttl",
    selects=False,
)
MOVE: Final = Parameter(
    "move",
    "Like copy, but also delete the source atomically.",
    excludes="acquire flags if-index keep release ttl",
    selects=False,
)
EXTENSIONS: Final = (IF_INDEX, KEEP, TTL, ADD, COPY, MOVE)
EXTENDED_WRITES: Final = frozenset(parameter.name for parameter in EXTENSIONS)
"""The parameters that make a PUT one of kvnode's own."""
OVERWRITE: Final = Parameter(
    "overwrite",
    "With copy or move: replace existing keys instead of rejecting the request.",
    BOOLEAN,
    selects=False,
)
_EVERY_WRITE: Final = (IDEMPOTENCY_KEY, *CONDITIONAL_HEADERS, DC)
WRITES: Final = (
    FLAGS,
    CAS,
    *LOCKS,
    QUEUE,
    *EXTENSIONS,
    Parameter(
        "recurse",
        "With copy or move: treat the source and the target as prefixes.",
        BOOLEAN,
        selects=False,
    ),
    OVERWRITE,
    *_EVERY_WRITE,
)
DELETES: Final = (
    RECURSE,
    consul_number(
        "cas",
        "Delete only if the ModifyIndex equals this. Deleting a missing key succeeds.",
        selects=False,
    ),
    *_EVERY_WRITE,
)

KEY_SELECTORS: Final = selector_names((RAW, SEPERATOR, *READS, *WRITES, *DELETES))
"""The names of the parameters that narrow a request to a part of its prefix."""
