"""Checks a plan against its cluster, and applies a saved one in a single write to ``/plan``."""

import json
import math
import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from kvnode.client.applying import Applied, batch_item
from kvnode.client.differences import ERASED, Difference, Plan
from kvnode.client.failures import OutcomeUnknown
from kvnode.client.network.optional_routes import read_optional
from kvnode.client.network.requester import Requester
from kvnode.client.origin import number_in
from kvnode.client.planning.drift import record_apply
from kvnode.client.planning.saved import SavedPlan
from kvnode.client.planning.sources import (
    read_key,
    read_log_page,
    read_past,
    read_present,
    sees_all,
)
from kvnode.client.results import KVPair, expecting, parse_object
from kvnode.client.routes import kv_path
from kvnode.client.sensitive import inherit_marks
from kvnode.client.write_log import Write, read_log
from kvnode.common.limits import text_bytes
from kvnode.common.net.error_texts import executed_at
from kvnode.common.sensitive import Marks
from kvnode.errors import (
    BadPlan,
    BadRequest,
    Compacted,
    DoubtfulChange,
    KvnodeError,
    Overloaded,
    Reason,
    StalePlan,
    TransactionFailed,
    ValueTooLarge,
)

HIDDEN_FROM_PLAN: Final = "it was hidden from the token that made the plan"
_ATTEMPTS: Final = 10
"""How often a write is tried while harmless changes, such as new locks, keep overtaking it."""


async def check_quotas(requester: Requester, plan: Plan, prefix: str) -> bool:
    """Raise ``ValueTooLarge`` if a plan exceeds a quota. Return False if ACLs hide one that may apply."""
    target = await read_optional(requester, kv_path(prefix, "/plan/")) if plan.changes else {}
    for quota in target.get("Quotas", ()):
        covered = [each for each in plan.changes if each.key.startswith(quota["Prefix"])]
        keys = sum(bool(new) - bool(old) for _, old, new in covered)
        size = sum(_size(key, new) - _size(key, old) for key, old, new in covered)
        for unit, added in (("Keys", keys), ("Bytes", size)):
            limit = quota["Max" + unit]
            if added > 0 and limit is not None and quota[unit] + added > limit:
                raise ValueTooLarge(
                    f"the import would exceed the quota of {limit} {unit.lower()} on the prefix "
                    f"{quota['Prefix']!r} by {quota[unit] + added - limit}; delete keys or raise the "
                    "quota (kvnode quota set)",
                    reason=Reason.QUOTA_EXCEEDED,
                )
    return not target.get("HasHiddenQuotas")


def _size(key: str, pair: KVPair | None) -> int:
    return text_bytes(key) + len(pair.value) if pair else 0


async def _read_target(requester: Requester, prefix: str) -> tuple[str, int, int]:
    """Return the cluster's ID, and its limits on a plan's keys and bytes."""
    await requester.require_kvnode("a saved plan")
    reply = await requester.request("GET", kv_path(prefix, "/plan/"), safe=True)
    with expecting("the limits of a plan", reply.body):
        target = parse_object(reply.body)
        return target["Cluster"], target["Keys"], target["Bytes"]


async def save_plan(requester: Requester, plan: Plan, path: str | os.PathLike[str]) -> SavedPlan:
    """Save a plan, unless it cannot be applied in one write."""
    basis = plan.basis
    if basis is None:
        raise BadPlan("only a result of plan() can be saved")
    cluster, keys_max, bytes_max = await _read_target(requester, basis.prefix)
    saved = SavedPlan.of(plan, basis, cluster)
    size = len(_request_body(saved, plan, {pair.key: pair for pair in basis.equal}, []))
    for amount, limit, unit in (
        (len(saved.changes), keys_max, "changes"),
        (len(saved.equal), keys_max, "unchanged keys to check"),
        (size, bytes_max, "bytes as a request"),
    ):
        if amount > limit:
            raise BadPlan(
                f"the plan is too large to be applied atomically: it has {amount} {unit}, and the "
                f"limit is {limit}; save a plan for each subfolder"
            )
    await check_quotas(requester, plan, basis.prefix)
    saved.write(path)
    return saved


class SavedPlanWriter:
    """Applies a saved plan.

    It compares the target with the plan, and then writes on the condition that the target is still as it
    was read. The server evaluates that condition in the same log entry, so no change can come in between.
    """

    def __init__(self, requester: Requester, saved: SavedPlan, *, force: bool) -> None:
        self._requester = requester
        self._force = force
        self._saved = saved
        self._present: dict[str, KVPair] = {}
        self._unreadable: list[str] = []
        """The prefixes of the keys whose names JSON cannot carry. An import skips those."""

    async def check(self) -> Plan:
        """Return the changes to write, which are none if all are in place, or raise ``StalePlan``."""
        saved = self._saved
        cluster, _, _ = await _read_target(self._requester, saved.prefix)
        if cluster != saved.cluster:
            raise BadPlan(
                f"the plan is for the cluster {saved.cluster}, but this is {cluster}; check the "
                "address, or plan again (a cluster built from a backup has an ID of its own)"
            )
        source = await read_present(self._requester, saved.prefix)
        self._present = present = {pair.key: pair for pair in source.pairs.values()}
        self._unreadable = [saved.prefix + name.partition("\ufffd")[0] for name in source.missing]
        stale = saved.stale_keys(present)
        absent = [key for key in stale if key not in present]
        if absent and not await sees_all(self._requester, saved.prefix):
            for key in absent:  # a list omits a hidden key, but reading it is denied
                await read_key(self._requester, key)
        deleted, unknown = await self._deleted_additions()
        stale = sorted([*stale, *deleted])
        in_place = [key for key in stale if saved.is_in_place(key, present.get(key))]
        is_applied = bool(in_place) and len(in_place) == len(saved.changes)
        if stale and not is_applied:
            raise StalePlan(stale, in_place)
        if unknown and not self._force:
            doubt = (
                f"the history no longer shows whether {min(unknown)} was added and deleted since the "
                "plan, as by an undo; plan again"
            )
            raise DoubtfulChange([doubt])
        changes = [
            Difference(key, present.get(key), saved.new_pair(key))
            for key in sorted(saved.changes)
            if not is_applied
        ]
        unchanged = len(saved.equal) + len(in_place)
        skipped = {**saved.skipped, **dict.fromkeys(saved.hidden_keys(present), HIDDEN_FROM_PLAN)}
        return Plan(
            changes=tuple(changes),
            skipped=skipped,
            gaps=saved.gaps,
            unchanged=unchanged,
            marks=Marks(frozenset(saved.marks)),
            prefix=saved.prefix,
            sources=(source,),
        )

    async def _deleted_additions(self) -> tuple[set[str], set[str]]:
        """Return the keys to add that have existed since the plan, and those for which that is unknown.

        Their indexes cannot show that, so a repeated job would overwrite an undo of this very plan.
        """
        saved, deleted, unknown = self._saved, set[str](), set[str]()
        added = {key for key, change in saved.changes.items() if not change.modify_index}
        added -= self._present.keys()
        page = await read_log_page(self._requester, saved.prefix, limit=0) if added else {}
        if not (saved.index and page and all(page["Undoable"].values())):
            return deleted, unknown  # without a history, nothing is undone
        log = await read_log(self._requester, saved.prefix, saved.index, math.inf)
        indexes = [w.index - 1 for w in log.writes if w.deleted and _may_include(w, added)]
        # Only a gap after the plan's index and over an added key counts, and the state then shows those.
        for index in indexes if log.is_complete else [*indexes, saved.index]:
            try:
                past = await read_past(self._requester, saved.prefix, index)
            except Compacted:
                return deleted, added
            for key in added:
                reason = past.unknown_reason(name := key[len(saved.prefix) :])
                if name in past.pairs or reason == ERASED:
                    deleted.add(key)
                elif reason:
                    unknown.add(key)
        return deleted, unknown

    def stale_keys(self) -> list[str]:
        """Return the keys that differed from the plan's result when it was last found in place."""
        return sorted(set(self._saved.stale_keys(self._present)) - self._saved.changes.keys())

    async def run(self) -> Applied:
        """Write all changes or none, record the apply, and return the effect."""
        applied = await self._write()
        saved, stale = self._saved, set(self.stale_keys())
        indexes = {
            key: self._present[key].modify_index if key in self._present else 0
            for key in (*saved.changes, *saved.equal)
            if key not in stale
        }
        for index in applied.indexes:
            indexes |= {
                key: index * (each.value is not None) for key, each in saved.changes.items()
            }

        def is_pruned(key: str) -> bool:
            return saved.prune and key not in self._present and saved.is_unplanned(key)

        warning = await record_apply(self._requester, saved.prefix, indexes, is_pruned)
        return replace(applied, warning=warning)

    async def _write(self) -> Applied:
        for _ in range(_ATTEMPTS):
            plan = await self.check()
            await inherit_marks(self._requester, plan.marks)
            if not plan.changes:
                return _effect(plan, ())
            body = _request_body(self._saved, plan, self._present, self._unreadable)
            try:
                reply = await self._requester.request("PUT", "/plan", body=body, once=True)
            except BadRequest as error:
                executed = executed_at(str(error))
                if executed is not None:
                    return await self._confirm(plan, executed)
                if isinstance(error, TransactionFailed) and error.permission:
                    error.args = (_describe_denial(body, error),)
                if error.reason != Reason.CAS_FAILED:
                    raise
            else:
                return _effect(plan, (number_in(reply.headers, "X-Kvnode-Index"),))
        raise Overloaded(
            f"nothing was written, because keys under {self._saved.prefix!r} kept changing; apply "
            "again, or plan with the busy folder excluded"
        )

    async def _confirm(self, plan: Plan, index: int) -> Applied:
        """Return the effect of a write whose result is lost. It may also have been rolled back."""
        with suppress(KvnodeError):
            source = await read_present(self._requester, self._saved.prefix)
            if any(pair.modify_index == index for pair in source.pairs.values()):
                return _effect(plan, (index,))
        raise OutcomeUnknown(f"the result of the write at index {index} is lost")


def _describe_denial(body: bytes, error: TransactionFailed) -> str:
    """Name the first denied key of a request to ``/plan``, in the order of the server's operations."""
    sent = json.loads(body)
    names = [sent["NoOtherKeys"]["Prefix"]] if "NoOtherKeys" in sent else []
    names += [*sent["Checks"], *(item["Key"] for item in sent["Writes"])]
    keys = [names[at] for at, _ in error.failures if at < len(names)]
    more = f" and {len(keys) - 1} more" if len(keys) > 1 else ""
    return f"nothing was written: Permission denied for {keys[0]}{more}" if keys else str(error)


def _may_include(write: Write, keys: set[str]) -> bool:
    """Whether a write may have changed one of some keys. The log names only its first few."""
    if len(write.names) == write.created + write.changed + write.deleted:
        return not keys.isdisjoint(write.names)
    return any(key.startswith(write.prefix) for key in keys)


def _request_body(
    saved: SavedPlan, plan: Plan, present: Mapping[str, KVPair], unreadable: list[str]
) -> bytes:
    checked = {key: present[key] for key in saved.equal if key in present}
    body: dict[str, Any] = {
        "Cluster": saved.cluster,
        "Writes": [batch_item(change) for change in plan.in_write_order()],
        "Checks": {key: pair.modify_index for key, pair in checked.items()},
    }
    if saved.prune:
        prefixes = (*saved.exclusions.whole_prefixes(), *saved.gaps, *unreadable)
        others = {key for key in present if not key.startswith(prefixes)} | saved.skipped.keys()
        body["NoOtherKeys"] = {
            "Prefix": saved.prefix,
            "ExceptKeys": [*(others - checked.keys() - saved.changes.keys()), *saved.excluded],
            "ExceptPrefixes": prefixes,
        }
    return json.dumps(body, separators=(",", ":")).encode()


def _effect(plan: Plan, indexes: tuple[int, ...]) -> Applied:
    created = sum(change.old is None for change in plan.changes)
    deleted = sum(change.new is None for change in plan.changes)
    return Applied(
        created=created,
        changed=len(plan.changes) - created - deleted,
        deleted=deleted,
        unchanged=plan.unchanged,
        skipped=plan.skipped,
        gaps=plan.gaps,
        indexes=indexes,
    )
