"""``GET /v1/changes``: the administrative changes of the whole cluster, newest first."""

from collections.abc import Iterator
from functools import partial
from typing import Any, Final, NamedTuple

from kvnode.common.gocompat.go_text import quote
from kvnode.common.net.api_error import ApiError
from kvnode.server.api.http.kv_serializers import stamp_json
from kvnode.server.api.http.listing.json_stream import Document, Items
from kvnode.server.api.http.listing.past_lists import Moment
from kvnode.server.api.http.messages import dump_json
from kvnode.server.api.http.operations import Listing, Read, Request
from kvnode.server.api.http.parameters import CONSISTENT, DC, MAX_STALE, STALE, Number, Parameter
from kvnode.server.api.http.router import Group, Route, data_route
from kvnode.server.api.http.routes.keys.kv_parameters import parse_moment
from kvnode.server.core.acl.filtered_store import hidden_kinds
from kvnode.server.core.store import admin_log
from kvnode.server.core.store.admin_log import CHANGES_MAX, KINDS, RecordedChange
from kvnode.server.core.store.encoding.history import Stamp
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.view import View

_LIMIT_DEFAULT: Final = 100
_LIMIT_MAX: Final = len(KINDS) * CHANGES_MAX
_SINCE: Final = Parameter("since", "List only the changes after this index or RFC 3339 time.")
_UNTIL: Final = Parameter("until", "List only the changes up to this index or RFC 3339 time.")
_KIND: Final = Parameter("kind", f"List only these comma-separated kinds: {', '.join(KINDS)}.")
_NAME: Final = Parameter(
    "name", "List only the objects whose name contains this, or whose ID begins so."
)
_AUTHOR: Final = Parameter(
    "author", "List only the changes of this person, or of accessor IDs that begin with this."
)
_LIMIT: Final = Number(
    "limit",
    f"The number of changes: {_LIMIT_DEFAULT} by default, and all for 0.",
    limits=(0, _LIMIT_MAX),
    error=f"limit must be an integer from 0 to {_LIMIT_MAX}",
)


class _Query(NamedTuple):
    kinds: tuple[str, ...]
    since: Moment | None
    until: Moment | None
    name: str
    author: str
    """Case-folded, like ``name``."""
    limit: int

    def matches(self, found: RecordedChange) -> bool:
        change = found.change
        return (
            (self.since is None or _is_after(found, self.since))
            and (self.until is None or not _is_after(found, self.until))
            and (
                self.name in change.name.casefold()
                or change.object_id.casefold().startswith(self.name)
            )
            and (
                change.author.accessor.casefold().startswith(self.author)
                or change.author.name.casefold() == self.author
            )
        )


def routes() -> tuple[Route, ...]:
    """Return the route."""
    parameters = (_SINCE, _UNTIL, _KIND, _NAME, _AUTHOR, _LIMIT, CONSISTENT, STALE, MAX_STALE, DC)
    return (
        data_route("GET", "/v1/changes", _changes, parameters)._replace(group=Group.OPERATIONS),
    )


def _changes(request: Request) -> Read:
    """List the changes of ACLs, quotas, limits, maintenance and members, and the restores."""
    options = request.options.validated()
    kinds = ",".join(options.values.get(_KIND.name, ())).replace(",", " ").lower().split()
    for kind in kinds:
        if kind not in KINDS:
            raise ApiError(400, f"unknown kind {quote(kind)}; the kinds are {', '.join(KINDS)}")
    limit = _LIMIT.parse(options)
    query = _Query(
        tuple(kind for kind in KINDS if kind in kinds or not kinds),
        parse_moment(_SINCE, options),
        parse_moment(_UNTIL, options),
        (_NAME.text(options) or "").casefold(),
        (_AUTHOR.text(options) or "").casefold(),
        _LIMIT_DEFAULT if limit is None else limit or _LIMIT_MAX,
    )

    def read(store: ReadableStore, *_: object) -> Listing:
        hidden = sorted(hidden_kinds(store).intersection(query.kinds))
        return Listing(Document(("changes", query), partial(_document, query, hidden)))

    return Read(options, read)


def _document(query: _Query, hidden: list[str], view: View) -> tuple[int, Items]:
    def around(changes: Any) -> dict[str, Any]:
        return {"Hidden": hidden, "Truncated": truncated, "Changes": changes}

    truncated = [kind for kind in query.kinds if _is_truncated(view, kind, query.since)]
    return view.meta.data_index, Items(_each_change(query, view), around=around)


def _is_truncated(view: View, kind: str, since: Moment | None) -> bool:
    """Whether a kind's ring has dropped changes that may be in the period."""
    first = admin_log.read_bounds(view.get, kind).first
    oldest = admin_log.read_change(view.get, kind, first) if first else None
    return oldest is not None and (since is None or _is_after(oldest, since))


def _is_after(found: RecordedChange, moment: Moment) -> bool:
    return found.time_us > moment.time_us if moment.index is None else found.index > moment.index


def _each_change(query: _Query, view: View) -> Iterator[bytes | None]:
    left = query.limit
    for found in admin_log.newest_first(view.get, query.kinds):
        if found is None or not query.matches(found):
            yield None
            continue
        yield _change_json(found)
        if not (left := left - 1):
            return


def _change_json(found: RecordedChange) -> bytes:
    index, time_us, change = found
    head = {
        "Index": index,
        "Kind": change.kind,
        "Action": change.action,
        "Name": change.name,
        "ID": change.object_id,
    }
    stamp = stamp_json(Stamp(time_us, *change.author))
    old, new = change.old or b"null", change.new or b"null"
    return b'%b%b,"Old":%b,"New":%b}' % (dump_json(head)[:-1], stamp, old, new)
