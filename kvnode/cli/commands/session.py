"""``kvnode session``: lists and destroys sessions."""

import dataclasses
from collections.abc import Sequence
from typing import Annotated, Any

import typer

from kvnode.cli.cluster.address_users import confirm_address, show_users
from kvnode.cli.connection import ClusterAccess
from kvnode.cli.formatting import at_least, table
from kvnode.cli.hidden_sessions import may_hide_sessions
from kvnode.cli.lock_holders import HeldKey, holders_of, keys_by_session
from kvnode.cli.output import (
    Output,
    OutputOption,
    emit_json,
    emit_table,
    emit_text,
    fail,
    finish,
    print_message,
)
from kvnode.cli.session_creators import (
    CreatedSession,
    Creator,
    CreatorFilter,
    count_by_creator,
    counted,
    destroy_sessions,
    read_creators,
)
from kvnode.client import KvnodeClient
from kvnode.client.catalog_results import SessionInfo

app = typer.Typer(help="List and destroy sessions, which hold locks.", no_args_is_help=True)

_PREFIX_MIN = 4
_KEYS_SHOWN_MAX = 3
_HIDDEN = 'ACLs may hide others from the token; use one with session_prefix "" { policy = "write" }'
_COLUMNS = ("id", "node", "ttl", "lock_delay", "behavior", "name", "keys", "waiters")

_Accessor = Annotated[
    str | None, typer.Option(metavar="ID", help="Only sessions that this token created.")
]
_Address = Annotated[
    str | None, typer.Option(metavar="IP", help="Only sessions created from this address.")
]
_Via = Annotated[
    str | None, typer.Option(metavar="NAME", help="Only sessions created through this node.")
]


@app.command("list")
def list_(
    cluster: ClusterAccess,
    node: Annotated[str, typer.Option(metavar="NAME", help="Only sessions of this node.")] = "",
    key: Annotated[
        str | None,
        typer.Option(metavar="NAME", help="Only the holders of this key, lock or semaphore."),
    ] = None,
    accessor: _Accessor = None,
    address: _Address = None,
    via: _Via = None,
    creators: Annotated[
        bool,
        typer.Option("--creators", help="Add the address and token that created each session."),
    ] = False,
    by_creator: Annotated[
        bool, typer.Option("--by-creator", help="Count the sessions of each address and token.")
    ] = False,
    output: OutputOption = Output.text,
) -> None:
    """List the sessions, with the keys that they hold and the number of sessions that wait for those.

    held_for is the time for which a session has at least held its oldest lock, or the one of --key.

    --key, --accessor, --address and --via imply --creators, which requires operator:read.

    Examples: kvnode session list --key jobs/leader
    """
    selection = CreatorFilter(address, via, accessor).validated()
    if key is not None and not key.strip("/"):
        fail("--key is empty; pass a key or the name of a lock", code=2)
    holders = cluster.call(lambda kv: holders_of(kv, key)) if key else {}
    sessions = cluster.call(lambda kv: kv.sessions(node=node))
    if not (key or any(selection) or creators or by_creator):
        if not sessions and output is not Output.json:
            print_message("There are no sessions, or the token may not read them.")
        _emit_sessions(cluster, sessions, None, holders, output)
        return
    session_ids = {s.session_id for s in sessions if not key or s.session_id in holders}
    selected = [each for each in _select(cluster, selection) if each.session_id in session_ids]
    if cluster.call(may_hide_sessions):
        print_message("ACLs hide some sessions from the token.")
    elif not selected:
        print_message("No session matches.")
    if not by_creator:
        by_id = {each.session_id: each for each in selected}
        _emit_sessions(
            cluster, [s for s in sessions if s.session_id in by_id], by_id, holders, output
        )
    elif output is Output.json:
        emit_json(count_by_creator(selected))
    else:
        emit_text(_creator_table(selected))


def _select(cluster: ClusterAccess, selection: CreatorFilter) -> list[CreatedSession]:
    sessions = read_creators(cluster)
    if unknown := sum(not each.creator.via for each in sessions):
        print_message(
            f"{unknown} sessions are from Consul or from before the upgrade to 0.8.0, "
            "so their creators are unknown and match no filter."
        )
    return [each for each in sessions if selection.matches(each.creator)]


def _creator_table(sessions: Sequence[CreatedSession]) -> str:
    rows = [[str(cell) or "-" for cell in row.values()] for row in count_by_creator(sessions)]
    return table(("sessions", "with_keys", *Creator._fields), rows).decode()


def _emit_sessions(
    cluster: ClusterAccess,
    sessions: Sequence[SessionInfo],
    created: dict[str, CreatedSession] | None,
    holders: dict[str, str],
    output: Output,
) -> None:
    """Write one row for each session. ``holders`` has the keys that --key has selected."""
    held, is_complete = cluster.call(keys_by_session) if sessions else ({}, True)
    if not is_complete:
        print_message(
            "Not all held keys are listed; kvnode kv get --detailed shows a key's holder."
        )
    for session_id, key in holders.items():  # the server's list of locks may lack them
        held[session_id] = {key: HeldKey()} | held.get(session_id, {})
    documents, rows = [], []
    for s in sessions:
        locked = held.get(s.session_id, {})
        keys = {key: lock for key, lock in locked.items() if not lock.is_waiting}
        awaited = [key.removesuffix(s.session_id) for key in locked if key not in keys]
        creator = created[s.session_id].creator._asdict() if created else {}
        waiters = {key: lock.waiters for key, lock in keys.items()}
        ages = {key: lock.held_s for key, lock in keys.items()}
        documents.append(
            dataclasses.asdict(s)
            | {"keys": [*keys], "waiters": waiters}
            | creator
            | {"held_s": ages, "waits_for": awaited}
        )
        may_hold = created[s.session_id].holds_keys if created else not is_complete
        rows.append(
            (
                s.session_id,
                s.node,
                s.ttl or "-",
                f"{s.lock_delay_s:g}s",
                s.behavior,
                s.name,
                _some([*keys, *[f"(waits for {prefix})" for prefix in awaited]]) or "-",
                str(sum(filter(None, waiters.values())))
                if keys and None not in waiters.values()
                else "-",
                *[value or "-" for value in creator.values()],
                _held_for(ages, holders.get(s.session_id))
                if keys or (may_hold and not awaited)
                else "-",
            )
        )
    if output is Output.json:
        emit_json(documents)
    else:
        emit_table((*_COLUMNS, *(() if created is None else Creator._fields), "held_for"), rows)


def _held_for(ages: dict[str, int | None], selected: str | None) -> str:
    """Describe the age of the selected lock, or else of the oldest."""
    if selected is not None:
        return at_least(ages[selected])
    return at_least(max((age_s for age_s in ages.values() if age_s is not None), default=None))


def _some(keys: list[str]) -> str:
    more = len(keys) - _KEYS_SHOWN_MAX
    return ", ".join(keys[:_KEYS_SHOWN_MAX]) + (f" and {more} more" if more > 0 else "")


async def _destroy_all(kv: KvnodeClient, *, dry_run: bool) -> list[str]:
    session_ids = [session.session_id for session in await kv.sessions()]
    if not dry_run:
        await destroy_sessions(kv, session_ids, with_keys=True)
    return session_ids


def _verb(dry_run: bool) -> str:
    return "would destroy" if dry_run else "destroyed"


def _destroy_selected(
    cluster: ClusterAccess,
    selection: CreatorFilter,
    output: Output,
    *,
    with_keys: bool,
    dry_run: bool,
    yes: bool,
) -> None:
    selected = _select(cluster, selection)
    is_partial = cluster.call(may_hide_sessions)
    if not selected and not is_partial:
        fail("no session matches; kvnode session list --by-creator shows the creators")
    session_ids = [each.session_id for each in selected if with_keys or not each.holds_keys]
    skipped = [each.session_id for each in selected if each.holds_keys and not with_keys]
    print_message(_creator_table(selected).rstrip())
    if dry_run and selection.address:
        show_users(cluster, selection.address)
    if session_ids and not dry_run:
        if selection.address:
            question = f"Destroy {counted(session_ids)} from {selection.address}?"
            confirm_address(cluster, selection.address, question, yes=yes)
        destroyed = cluster.call(lambda kv: destroy_sessions(kv, session_ids, with_keys=with_keys))
        skipped += [each for each in session_ids if each not in destroyed]
        session_ids = sorted(destroyed)
    message = f"{_verb(dry_run)} {counted(session_ids)}"
    if skipped:
        message += f"; skipped {len(skipped)} that hold keys (--with-keys includes them)"
    if is_partial:
        fail(f"{message}, but {_HIDDEN}", code=2)
    failure = "" if session_ids else message
    finish(output, message, failure, session_ids=session_ids, skipped=skipped, dry_run=dry_run)


@app.command("destroy")
def destroy(
    cluster: ClusterAccess,
    session: Annotated[
        str, typer.Argument(help="ID, or a unique prefix of at least 4 characters.")
    ] = "",
    every: Annotated[
        bool, typer.Option("--all", help="Destroy all sessions. Stop their holders first.")
    ] = False,
    accessor: _Accessor = None,
    address: _Address = None,
    via: _Via = None,
    with_keys: Annotated[
        bool,
        typer.Option("--with-keys", help="With a filter, also destroy sessions that hold keys."),
    ] = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Only report what would be destroyed.")
    ] = False,
    yes: Annotated[
        bool, typer.Option("--yes", help="With --address, do not ask for confirmation.")
    ] = False,
    output: OutputOption = Output.text,
) -> None:
    """Destroy a session, which releases its locks. Exits with 1 if it does not exist.

    The filters --accessor and --address select sessions by their creator, and require operator:read.
    They skip sessions that hold keys, and exit with 1 if that leaves none.

    With --all or a filter, exits with 2 if ACLs may have hidden a session from the token.

    Examples: kvnode session destroy adf4238a
    """
    selection = CreatorFilter(address, via, accessor).validated()
    if any(selection):
        if session or every:
            fail("pass only one of a session's ID, --all and a filter", code=2)
        if not (accessor or address):
            fail(
                "--via alone would select all clients of a node; add --accessor or --address",
                code=2,
            )
        _destroy_selected(cluster, selection, output, with_keys=with_keys, dry_run=dry_run, yes=yes)
        return
    facts: dict[str, Any] = {"dry_run": True} if dry_run else {}
    if every:
        if session:
            fail("pass either a session's ID or --all", code=2)
        session_ids = cluster.call(lambda kv: _destroy_all(kv, dry_run=dry_run))
        message = f"{_verb(dry_run)} {len(session_ids)} sessions"
        if cluster.call(may_hide_sessions):
            fail(f"{message}, but {_HIDDEN}", code=2)
        finish(output, message, session_ids=session_ids, **facts)
        return
    prefix = session.strip().lower()
    if len(prefix) < _PREFIX_MIN:
        fail(f"pass at least {_PREFIX_MIN} characters of the session's ID", code=2)

    async def run(kv: KvnodeClient) -> tuple[SessionInfo, list[str]]:
        sessions = {s.session_id: s for s in await kv.sessions()}
        ids = [each for each in sessions if each.startswith(prefix)]
        if not ids and await may_hide_sessions(kv):
            fail(f"no such session: {session}, or the token may not read it")
        if len(ids) != 1:
            fail(f"{session} matches {', '.join(ids)}" if ids else f"no such session: {session}")
        held, _ = await keys_by_session(kv)
        if not dry_run:
            await kv.destroy_session(ids[0])
        return sessions[ids[0]], [*held.get(ids[0], {})]

    found, keys = cluster.call(run)
    destroyed, behavior = found.session_id, found.behavior
    action = f"would {behavior}" if dry_run else f"{behavior}d"
    effect = f", which {action} {_some(keys)}" if keys else ""
    # No other session locks the key of a semaphore's contender.
    if found.lock_delay_s and not all(key.endswith(destroyed) for key in keys):
        effect += f"; its lock-delay blocks new holders for {found.lock_delay_s:g}s"
    finish(
        output, f"{_verb(dry_run)} {destroyed}{effect}", session_id=destroyed, keys=keys, **facts
    )
