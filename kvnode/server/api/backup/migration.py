"""Adapts a Consul archive, and the options of its restore, for a migration with running clients.

Everything happens before the rows are staged, so the log entries are those of any other restore.
"""

from collections.abc import Iterable
from typing import Final

from kvnode.errors import BadRequest
from kvnode.server.api.backup.archive import LoadedArchive
from kvnode.server.api.backup.archive.acls import record_key
from kvnode.server.api.backup.archive.catalog import CONSUL_AGENT_REASON
from kvnode.server.api.backup.report import RestoreOptions
from kvnode.server.core.acl.models import KINDS, Token
from kvnode.server.core.store.encoding.catalog import MEMBER_CHECK, checks_of, fold
from kvnode.server.core.store.encoding.records import Session
from kvnode.server.core.store.view import View

INDEX_SKIP: Final = 1_000_000
"""Covers the indexes that Consul issues until the switch. Some clients hold an index in 32 bits."""
_SESSIONS_NAMED_MAX: Final = 20


def needs_only_renewals(check_ids: Iterable[str], *, has_ttl: bool) -> bool:
    """Whether a session can do without its Consul agent, because its TTL also detects a dead holder."""
    return has_ttl and set(check_ids) == {MEMBER_CHECK}


def prepare_migration(
    loaded: LoadedArchive, options: RestoreOptions, view: View
) -> tuple[LoadedArchive, RestoreOptions, tuple[str, ...]]:
    """Detach sessions from their agents. Return the archive and options to restore with, and warnings.

    Raises:
        BadRequest: kvnode saved the archive.
    """
    if loaded.catalog.has_members:
        raise BadRequest(
            "a migration requires an archive of Consul, but kvnode saved this one; nothing was restored"
        )
    stranded = []
    for session in loaded.all_sessions:
        if needs_only_renewals(checks_of(session), has_ttl=session.ttl_ns > 0):
            loaded.all_sessions[session.session_id.encode()] = session._replace(node_checks=())
        elif _lacks_check(session, loaded, view):
            stranded.append(session.session_id)
    warnings = []
    if stranded:
        warnings.append(
            f"{len(stranded)} sessions depend on a check that this cluster lacks, so stop their holders "
            f"before the switch: {', '.join(stranded[:_SESSIONS_NAMED_MAX])}"
        )
    # The agents' services are registered separately, and ``kvnode migrate check`` compares them.
    omissions = tuple(one for one in loaded.omissions if one.reason != CONSUL_AGENT_REASON)
    has_tokens = bool(loaded.acls.records.below(record_key(KINDS[Token], "")))
    options = options._replace(replace_acls=has_tokens, bump_index=options.bump_index or INDEX_SKIP)
    return loaded._replace(omissions=omissions), options, tuple(warnings)


def _lacks_check(session: Session, loaded: LoadedArchive, view: View) -> bool:
    """Whether one of a session's checks is neither in the archive nor in the cluster."""
    node = loaded.catalog.get(session.node)
    return any(
        (node is None or fold(check_id) not in node.checks)
        and view.catalog().check(session.node, check_id) is None
        for check_id in checks_of(session)
    )
