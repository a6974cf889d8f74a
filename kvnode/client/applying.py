"""Applies a ``Plan`` with compare-and-set, in as few writes as the server allows.

A small plan is one transaction. A larger one, or one with TTLs, uses ``/batch``. Consul lacks that route, and
gets several transactions, and a request for each key with a TTL.
"""

import json
from base64 import b64encode
from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final, NamedTuple

from kvnode.client.concurrency import callbacks
from kvnode.client.differences import (
    CHANGED_AGAIN,
    Difference,
    OnConflict,
    Plan,
    is_same,
    lock_reason,
    without_locks,
)
from kvnode.client.network.optional_routes import read_optional
from kvnode.client.network.requester import Requester
from kvnode.client.origin import number_in
from kvnode.client.planning.drift import record_apply
from kvnode.client.planning.sources import read_key
from kvnode.client.results import parse_boolean, parse_results
from kvnode.client.routes import Reply, kv_path, make_query
from kvnode.client.sensitive import inherit_marks
from kvnode.client.transactions import Transaction
from kvnode.client.wording import with_missing_permission
from kvnode.errors import BadRequest, Conflict, Reason, TransactionFailed, ValueTooLarge

_REREADS_MAX: Final = 5
"""A key that changes concurrently more often than this is skipped."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Applied:
    """The effect of applying a plan."""

    created: int
    changed: int
    deleted: int
    unchanged: int
    skipped: Mapping[str, str]
    """The keys that were left alone, each with the reason."""
    gaps: Mapping[str, str]
    """See ``Plan``."""
    indexes: tuple[int, ...]
    """The index of each write, for ``plan_undo``. Consul reports none."""
    warning: str = ""
    """Why the cluster has not recorded the apply for the detection of drift, or empty."""

    @property
    def incomplete_prefixes(self) -> Mapping[str, str]:
        """An alias of ``gaps``: prefixes with keys that ACLs hide or that the history has dropped."""
        return self.gaps


Progress = Callable[[Applied, int], object]
"""Receives the effect so far, and the number of keys that are left."""


class _Limits(NamedTuple):
    """The capacity of one request."""

    keys: int
    size: int
    is_batch: bool = False

    def takes(self, change: Difference) -> bool:
        """Whether JSON can carry a change. Otherwise a request of its own writes it or reports why not."""
        key, _, new = change
        has_ttl = new is not None and bool(new.ttl)
        is_text = key.isascii() or key.encode(errors="replace").decode() == key
        return is_text and _size(change) <= self.size and (self.is_batch or not has_ttl)


_TRANSACTION: Final = _Limits(128, 512 * 1024)
"""The default limits of kvnode and Consul."""


def _size(change: Difference) -> int:
    """Return an upper limit on the size of a change in JSON, where the value is in base64."""
    return 140 + len(json.dumps(change.key)) + (len(change.new.value) * 4 // 3 if change.new else 0)


class PlanWriter:
    """Applies one plan. Deletions come last, so nothing is deleted unless all values are stored."""

    def __init__(
        self,
        requester: Requester,
        plan: Plan,
        on_conflict: OnConflict,
        progress: Progress | None,
        *,
        force: bool,
    ) -> None:
        self._requester = requester
        self._plan = plan = without_locks(plan).resolved(on_conflict)
        if not force:
            plan.check()
        self._on_conflict = on_conflict
        self._progress = progress
        self._limits = _TRANSACTION
        self._pending = deque(plan.in_write_order())
        self._skipped = dict(plan.skipped)
        self._effects = Counter(unchanged=plan.unchanged)
        self._rereads = Counter[str]()
        self._indexes: list[int] = []
        self._written: dict[str, int] = {}
        """The ModifyIndex of each key that is as planned now, or 0 if it was deleted."""

    async def run(self) -> Applied:
        """Write all changes, and return the effect."""
        pending, is_split = self._pending, False
        if expiring := next((key for key, _, new in pending if new and new.ttl), None):
            await self._requester.require_kvnode(f"the TTL of {expiring}")
        await inherit_marks(self._requester, self._plan.marks)
        if pending and len(self._next_group()) < len(pending):
            self._limits = await self._batch_limits() or _TRANSACTION
        while pending:
            group = self._next_group()
            if not is_split and len(group) < len(pending):
                is_split = True
                await self._report()
            try:
                reply = await self._send(group)
            except TransactionFailed as error:
                await self._resolve(group, error)
            except ValueTooLarge as error:
                await self._shrink(group, error)
            else:
                self._count(group, reply)
                if is_split:
                    await self._report()
        return self._applied(await self._record())

    async def _record(self) -> str:
        """Record a pruning import as an apply, because it defines its whole folder."""
        basis, gaps = self._plan.basis, tuple(self._plan.gaps)
        if not (basis and basis.prune and basis.index):
            return ""

        def is_pruned(key: str) -> bool:
            return not (
                key in self._skipped or key.startswith(gaps) or basis.exclusions.covers(key)
            )

        indexes = {pair.key: pair.modify_index for pair in basis.equal} | self._written
        return await record_apply(self._requester, basis.prefix, indexes, is_pruned)

    def _next_group(self) -> list[Difference]:
        """Return the changes at the head of the queue that fit one request."""
        group, limits, size = list[Difference](), self._limits, 0
        for change in islice(self._pending, limits.keys):
            size += _size(change)
            if size > limits.size or not limits.takes(change):
                break
            group.append(change)
        return group or [self._pending[0]]

    async def _batch_limits(self) -> _Limits | None:
        match await read_optional(self._requester, "/batch"):
            case {"Keys": int(keys), "Bytes": int(size)}:
                return _Limits(keys, size, is_batch=True)
            case _:
                return None

    async def _send(self, group: Sequence[Difference]) -> Reply:
        """Write a group atomically. Raise ``TransactionFailed`` if a key has changed."""
        request = self._requester.request
        if not self._limits.takes(group[0]):
            return await self._send_one(group[0])
        if self._limits.is_batch:
            body = json.dumps([batch_item(change) for change in group]).encode()
            return await request("PUT", "/batch", body=body, once=True)
        transaction = Transaction(lambda body: request("PUT", "/v1/txn", body=body, once=True))
        for key, old, new in group:
            if new is None:
                transaction.delete(key, cas=old.modify_index if old else 0)
            else:
                transaction.put(key, new.value, flags=new.flags, cas=old.modify_index if old else 0)
        reply = await transaction.commit()
        parse_results(reply.body)  # raises if the response is from another kind of server
        return reply

    async def _send_one(self, change: Difference) -> Reply:
        key, old, new = change
        query = make_query(cas=old.modify_index if old else 0)
        if new is not None:
            query += make_query(flags=new.flags, ttl=new.ttl or None)
        reply = await self._requester.request(
            "PUT" if new else "DELETE",
            kv_path(key),
            query,
            body=new.value if new else None,
            once=True,
        )
        if not parse_boolean(reply.body):
            raise TransactionFailed(((0, "index is stale"),), reason=Reason.CAS_FAILED)
        return reply

    async def _shrink(self, group: Sequence[Difference], error: ValueTooLarge) -> None:
        """Adapt to a server with lower limits. Raise the error if smaller requests would fail too."""
        is_final = error.reason in (Reason.QUOTA_EXCEEDED, Reason.VALUE_TOO_LARGE)
        if is_final or not self._limits.takes(group[0]):
            raise error
        if self._limits is _TRANSACTION and (limits := await self._batch_limits()):
            self._limits = limits
        else:
            size = self._limits.size if len(group) > 1 else _size(group[0]) - 1
            self._limits = self._limits._replace(keys=max(1, len(group) // 2), size=size)

    async def _resolve(self, group: Sequence[Difference], error: TransactionFailed) -> None:
        """Replace or drop the changes of the keys that were written since they were read."""
        if error.reason != Reason.CAS_FAILED:
            reasons = "; ".join(f"{group[at].key}: {why}" for at, why in error.failures)
            reasons = with_missing_permission(reasons, error.permission)
            prefix = (
                ""
                if self._effects.total() > self._effects["unchanged"]
                else "nothing was written: "
            )
            raise BadRequest(prefix + reasons) from error
        failed = {at for at, _ in error.failures}
        if self._on_conflict == "fail":
            raise Conflict([group[at].key for at in sorted(failed)]) from None
        again = [
            await self._reread(each) if at in failed else each for at, each in enumerate(group)
        ]
        for _ in group:
            self._pending.popleft()
        self._pending.extendleft(filter(None, reversed(again)))

    async def _reread(self, change: Difference) -> Difference | None:
        """Return the change from the key's current state, or None if it is not to be written anymore."""
        key, _, new = change
        self._rereads[key] += 1
        # A value that the plan has not seen is never deleted.
        if self._on_conflict == "skip" or new is None or self._rereads[key] > _REREADS_MAX:
            self._skipped[key] = CHANGED_AGAIN
            return None
        change = change._replace(old=await read_key(self._requester, key))
        if is_same(change.old, new):
            self._effects["unchanged"] += 1
            self._written[key] = change.old.modify_index if change.old else 0
        elif reason := lock_reason(change):
            self._skipped[key] = reason
        else:
            return change
        return None

    def _count(self, group: Sequence[Difference], reply: Reply) -> None:
        index = number_in(reply.headers, "X-Kvnode-Index")
        for key, old, new in group:
            self._pending.popleft()
            self._written[key] = index if new else 0
            self._effects["deleted" if new is None else "changed" if old else "created"] += 1
        if index:
            self._indexes.append(index)

    def _applied(self, warning: str = "") -> Applied:
        effects = {
            name: self._effects[name] for name in ("created", "changed", "deleted", "unchanged")
        }
        return Applied(
            **effects,
            skipped=dict(self._skipped),
            gaps=self._plan.incomplete_prefixes,
            indexes=tuple(self._indexes),
            warning=warning,
        )

    async def _report(self) -> None:
        if self._progress is not None:
            await callbacks.call(self._progress, self._applied(), len(self._pending))


def batch_item(change: Difference) -> dict[str, Any]:
    """Return a change as an item of ``/batch``."""
    key, old, new = change
    item = {"Key": key, "Index": old.modify_index if old else 0}
    if new is None:
        return item | {"Delete": True}
    return item | {"Value": b64encode(new.value).decode(), "Flags": new.flags, "TTL": new.ttl}
