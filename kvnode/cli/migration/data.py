"""Compares the data that the snapshot copies: keys, sessions, ACL objects and prepared queries.

Consul keeps expiring sessions and tokens while writes are blocked. kvnode does the same to its copies after
the switch, so exactly those effects are disregarded.
"""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace

from kvnode.cli.migration.findings import MigrationFinding, not_compared, note, problem
from kvnode.cli.migration.inventory import MARKER, ConsulInventory, KvnodeInventory, Labeled
from kvnode.cli.migration.records import (
    ACL_OBJECT,
    QUERY,
    SESSION,
    Exceptions,
    Record,
    compare_records,
    describe_difference,
)
from kvnode.client import KVPair, compare
from kvnode.common.gocompat.go_text import parse_duration_ns
from kvnode.server.api.backup.migration import needs_only_renewals


class DataComparison:
    """Has one method for each subject."""

    def __init__(self, consul: ConsulInventory, kvnode: KvnodeInventory) -> None:
        self._consul = consul
        self._kvnode = kvnode
        self._expired_sessions = {
            session_id
            for session_id, session in kvnode.sessions.items()
            if session_id not in consul.sessions
            and _has_ttl(session)
            and session["CreateIndex"] <= kvnode.migration_index
        }
        self._expired_keys = {key for key, pair in kvnode.keys.pairs.items() if self._expired(pair)}

    def _expired(self, ours: KVPair) -> bool:
        """Whether Consul's key is exactly what the expiry of its holder makes of kvnode's copy."""
        is_copy = ours.modify_index <= self._kvnode.migration_index
        if not is_copy or ours.session not in self._expired_sessions:
            return False
        theirs = self._consul.keys.pairs.get(ours.key)
        if self._kvnode.sessions[ours.session]["Behavior"] == "delete":
            return theirs is None
        if theirs is None:
            return False
        return theirs == replace(ours, session=None, modify_index=theirs.modify_index)

    def _common_keys(self) -> Iterator[tuple[KVPair, KVPair]]:
        for key, theirs in self._consul.keys.pairs.items():
            ours = self._kvnode.keys.pairs.get(key)
            if ours is not None and key != MARKER and key not in self._expired_keys:
                yield theirs, ours

    def sessions(self) -> Iterator[MigrationFinding]:
        """Find the sessions that cannot move to kvnode."""
        consul = self._consul
        held = {pair.session: key for key, pair in consul.keys.pairs.items() if pair.session}
        live_checks = self._kvnode.live_checks()
        for session_id, session in consul.sessions.items():
            node = session["Node"]
            check_ids = _check_ids(session)
            missing = [each for each in check_ids if (node, each) not in live_checks]
            lock = f", which holds {held[session_id]}," if session_id in held else ""
            if node in consul.client_agents:  # also without a lock, because it may wait for one
                yield problem(
                    f"the session {session_id}{lock} belongs to the client agent {node}, so its holder "
                    "would stay with Consul, and a lock could have two holders"
                )
            elif missing and not needs_only_renewals(check_ids, has_ttl=_has_ttl(session)):
                yield problem(
                    f"the session {session_id}{lock} depends on checks of the node {node} that are "
                    f"missing or critical in kvnode: {', '.join(missing)}"
                )

    def keys(self) -> Iterator[MigrationFinding]:
        """Compare the keys, except for their locks."""
        changes = compare(self._consul.keys, self._kvnode.keys).changes
        for key, before, after in changes:
            if key != MARKER and key not in self._expired_keys:
                yield problem(describe_difference(key, before, after))
        for theirs, ours in self._common_keys():
            is_rewritten = theirs.modify_index != ours.modify_index and theirs.value == ours.value
            if is_rewritten:
                yield note(f"{ours.key} has the same value, but another ModifyIndex")
        limits = [each.settings["key_bytes_max"] for each in self._kvnode.members if each.settings]
        if limit := min(limits, default=0):
            for key in self._consul.keys.pairs:
                if len(key.encode(errors="replace")) > limit:
                    yield problem(f"{key} is longer than {limit} bytes; raise key_bytes_max")

    def locks(self) -> Iterator[MigrationFinding]:
        """Compare the sessions and the holders of keys."""
        consul = self._consul.sessions
        kvnode = self._kvnode.sessions
        for theirs, ours in self._common_keys():
            label = f"the lock on {ours.key}"
            if theirs.session != ours.session:
                yield problem(describe_difference(label, theirs.session, ours.session))
            elif theirs.lock_index != ours.lock_index:
                yield problem(f"{label} differs in LockIndex")
        for each in (consul.keys() | kvnode.keys()) - self._expired_sessions:
            label = f"the session {each}"
            yield from compare_records(label, consul.get(each), kvnode.get(each), SESSION)
        if consul and not self._kvnode.migration_index:
            yield problem("sessions can expire in kvnode before the switch; restore with --migrate")
        if self._expired_sessions:
            yield note(
                f"disregarded {len(self._expired_sessions)} sessions with a TTL that have ended in "
                f"Consul, and {len(self._expired_keys)} keys that they held; kvnode keeps them until "
                "their TTL has passed after migrate finish"
            )

    def acls(self) -> Iterator[MigrationFinding]:
        """Compare the ACL objects."""
        consul = self._consul
        kvnode = self._kvnode
        if bool(consul.default_policy) != bool(kvnode.default_policy):
            cluster = "kvnode" if consul.default_policy else "Consul"
            yield not_compared("all ACL objects", f"ACLs are disabled in {cluster}")
            return
        valid = {
            object_id
            for object_id, (_, record) in (*consul.acls.items(), *kvnode.acls.items())
            if not record.get("ExpirationTime") or record["ExpirationTime"] > consul.read_by
        }
        expired = (consul.acls.keys() | kvnode.acls.keys()) - valid
        yield from _compare_objects(consul.acls, kvnode.acls, expired, ACL_OBJECT)
        if expired:
            yield note(f"disregarded {len(expired)} expired tokens")
        if consul.default_policy:
            yield not_compared("the built-in policies", "their rules cannot be changed")

    def queries(self) -> Iterator[MigrationFinding]:
        """Compare the prepared queries. One that is bound to a session expires with it."""
        expired = {
            query_id
            for query_id, (_, query) in self._kvnode.queries.items()
            if query["Session"] in self._expired_sessions and query_id not in self._consul.queries
        }
        yield from _compare_objects(self._consul.queries, self._kvnode.queries, expired, QUERY)
        if expired:
            yield note(f"disregarded {len(expired)} prepared queries of expired sessions")

    def indexes(self) -> Iterator[MigrationFinding]:
        """Check that Consul takes no writes, and that watchers will see kvnode's index as newer."""
        consul = self._consul
        if consul.key_index != consul.first_key_index and not self._has_only_expired():
            yield problem("keys were written in Consul during the comparison")
        if self._kvnode.key_index <= consul.highest_index:
            yield problem(
                f"kvnode's index {self._kvnode.key_index} is not above Consul's {consul.highest_index}, "
                "so watchers would miss changes; restore with --migrate"
            )

    def _has_only_expired(self) -> bool:
        """Whether expiry can explain why Consul's index advanced during the comparison."""
        pairs = self._consul.keys.pairs
        written = {key for key in pairs if pairs[key].modify_index > self._consul.first_key_index}
        deleted = self._kvnode.keys.pairs.keys() - pairs.keys() - {MARKER}
        changed = written | deleted
        return bool(changed) and changed <= self._expired_keys


def _has_ttl(session: Record) -> bool:
    return parse_duration_ns(session["TTL"] or "0s") > 0


def _check_ids(session: Record) -> tuple[str, ...]:
    return (
        *(session.get("NodeChecks") or session.get("Checks") or ()),
        *(check["ID"] for check in session.get("ServiceChecks") or ()),
    )


def _compare_objects(
    consul: Mapping[str, Labeled],
    kvnode: Mapping[str, Labeled],
    expired: Collection[str],
    exceptions: Exceptions,
) -> Iterator[MigrationFinding]:
    for object_id, (label, _) in {**kvnode, **consul}.items():
        if object_id not in expired:
            theirs = consul[object_id].record if object_id in consul else None
            ours = kvnode[object_id].record if object_id in kvnode else None
            yield from compare_records(label, theirs, ours, exceptions)
