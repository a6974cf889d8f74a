"""Reads several keys and prefixes as they were at one moment, from kvnode or Consul, without the history.

The targets that change are read in one transaction. The others were read before it, and are checked after it,
so they had the same state in between. A busy key therefore needs no pause. If the writes are spread over
many targets, the transaction reads all of them, by their shared prefixes.
"""

import json
import os.path
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import batched
from typing import Any, Final, NamedTuple

from kvnode.cli.concurrency import map_concurrently
from kvnode.client import KvnodeClient
from kvnode.client.origin import number_in
from kvnode.client.results import KVPair, parse_pairs, parse_results
from kvnode.client.routes import Consistency, Reply, blocking_query, kv_path, make_query
from kvnode.errors import BadRequest, NotNow, TransactionFailed

Pairs = Mapping[str, KVPair | None]
"""The pair of each key, or None if the key does not exist."""

_OPERATIONS_MAX: Final = 64
"""Consul's limit for a transaction."""
ATTEMPTS_MAX: Final = 20
_NARROW_ATTEMPTS: Final = 2
"""These attempts read only the busy and the missing targets in their transaction."""
TOO_BUSY: Final = "the keys change too often to be read consistently"


class State(NamedTuple):
    """The result of reading a target."""

    results: Sequence[Any]
    content: object
    """The part of the results whose change is reported."""
    at: int
    """The index of the response, or 0 if it is unknown."""

    @classmethod
    def of(cls, pairs: Sequence[KVPair], at: int = 0) -> State:
        """Return the state of a key or a prefix."""
        return cls(pairs, {pair.key: pair.value for pair in pairs}, at)


class WatchTarget(NamedTuple):
    """A key, or a literal key prefix. Its results are pairs."""

    name: str
    is_prefix: bool

    async def fetch(
        self, kv: KvnodeClient, index: int | None, wait_s: float, mode: Consistency = "default"
    ) -> State:
        """Read the pairs; with ``index``, as a blocking query."""
        blocking, wait_s = blocking_query(index, wait_s)
        query = make_query(mode, recurse=self.is_prefix) + blocking
        reply = await kv.requester.request(
            "GET", kv_path(self.name), query, safe=True, wait_s=wait_s, allow_missing=True
        )
        return State.of(parse_pairs(reply.items), number_in(reply.headers, "X-Consul-Index"))


States = dict[WatchTarget, State]


async def read_together(kv: KvnodeClient, earlier: States, mode: Consistency = "default") -> States:
    """Return the states that some targets had at one moment, given an earlier state of each.

    Raises:
        NotNow: The targets that keep changing are too large for a transaction, or may not be listed.
    """
    states = dict(earlier)
    if len(states) < 2:
        return states
    # A check cannot show that a missing key was missing all the time, so the transaction reads it too.
    busy = [t for t, state in states.items() if not state.results or (t.is_prefix and not state.at)]
    for attempt in range(ATTEMPTS_MAX):
        inner: States = {}
        choices = [list(states)] if attempt == _NARROW_ATTEMPTS else []
        choices += [busy] if len(busy) > _OPERATIONS_MAX else []
        for targets in (*choices, busy[:_OPERATIONS_MAX], busy[:1]):
            if inner := await _read_atomically(kv, {t: states[t] for t in targets}, mode):
                break
        others = {target: state for target, state in states.items() if target not in inner}
        states |= inner
        changed = await _changed(kv, others, mode)
        if not changed:
            return states
        states |= changed
        busy = list(dict.fromkeys([*changed, *busy]))
    raise NotNow(TOO_BUSY)


async def _read_atomically(kv: KvnodeClient, earlier: States, mode: Consistency) -> States:
    """Read targets in one transaction, or none if that is rejected, as for its size."""
    if len(earlier) > 1:
        with suppress(BadRequest, UnicodeEncodeError):
            try:
                found = await _get(kv, earlier, "get-or-empty", mode)
            except TransactionFailed:
                if not await kv.requester.is_consul():
                    raise
                found = await _get(kv, earlier, "get-tree", mode)  # an old one lacks that verb
            states = {target: State.of(_pairs_of(target, found)) for target in earlier}
            for target, state in states.items():
                # Consul omits what the token may no longer read, but denies a plain read.
                if earlier[target].results and not state.results:
                    await target.fetch(kv, None, 0, mode)
            return states
        return {}
    return {target: await target.fetch(kv, None, 0, mode) for target in earlier}


def shared_prefix(keys: Iterable[str]) -> str:
    """Return the longest literal prefix of all the keys."""
    return os.path.commonprefix(list(keys))  # noqa: RUF071 - keys are not paths


def _covering(targets: Collection[WatchTarget]) -> Collection[WatchTarget]:
    """Return few enough keys and prefixes for one transaction, which include the targets."""
    if len(targets) <= _OPERATIONS_MAX:
        return targets
    groups, pending = list[list[WatchTarget]](), [list(targets)]
    while (
        pending
    ):  # the shortest prefix is split first, at the first character in which its names differ
        group = pending.pop()
        length = len(shared_prefix(target.name for target in group)) + 1
        parts: dict[str, list[WatchTarget]] = {}
        for target in group:
            parts.setdefault(target.name[:length], []).append(target)
        if 1 < len(parts) <= _OPERATIONS_MAX - len(groups) - len(pending):
            pending = sorted([*pending, *parts.values()], key=_looseness)
        else:
            groups.append(group)
    return [
        WatchTarget(shared_prefix(t.name for t in group), len(group) > 1 or group[0].is_prefix)
        for group in groups
    ]


def _looseness(group: Sequence[WatchTarget]) -> int:
    return -len(shared_prefix(target.name for target in group))


async def _get(
    kv: KvnodeClient, targets: Collection[WatchTarget], key_verb: str, mode: Consistency
) -> dict[str, KVPair]:
    operations = [
        {"Verb": "get-tree" if t.is_prefix else key_verb, "Key": t.name} for t in _covering(targets)
    ]
    results = parse_results((await _transact(kv, operations, mode)).body)
    return {pair.key: pair for pair in results if pair.modify_index}


def _pairs_of(target: WatchTarget, found: Mapping[str, KVPair]) -> list[KVPair]:
    if target.is_prefix:
        return [found[key] for key in sorted(k for k in found if k.startswith(target.name))]
    return [found[target.name]] if target.name in found else []


async def _changed(kv: KvnodeClient, states: States, mode: Consistency) -> States:
    """Return the new state of each target that was written since it was read."""

    async def check(target: WatchTarget) -> State | None:
        state = states[target]
        if state.results:  # a list of names has the prefix's index, which includes its deletions
            query = make_query(mode, keys=True)
            reply = await kv.requester.request(
                "GET", kv_path(target.name), query, safe=True, allow_missing=True
            )
            if number_in(reply.headers, "X-Consul-Index") == state.at:
                return None
        now = await target.fetch(kv, None, 0, mode)
        return now if state.results or now.results else None

    prefixes = [target for target in states if target.is_prefix]
    checked = zip(prefixes, await map_concurrently(check, prefixes), strict=True)
    pairs = {t.name: next(iter(s.results), None) for t, s in states.items() if not t.is_prefix}
    return {target: state for target, state in checked if state} | {
        WatchTarget(key, is_prefix=False): State.of([pair] if pair else [])
        for key, pair in (await changed_pairs(kv, pairs, mode)).items()
    }


async def changed_pairs(kv: KvnodeClient, pairs: Pairs, mode: Consistency = "default") -> Pairs:
    """Return the current pairs that differ from ``pairs``. This needs only read access to those keys."""
    changed: dict[str, KVPair | None] = {}
    for keys in batched(pairs, _OPERATIONS_MAX, strict=False):
        if not await _is_confirmed(kv, pairs, keys, mode):
            current = await map_concurrently(partial(kv.get, consistency=mode), keys)
            changed |= {
                key: now for key, now in zip(keys, current, strict=True) if now != pairs[key]
            }
    return changed


async def _is_confirmed(
    kv: KvnodeClient, pairs: Pairs, keys: Sequence[str], mode: Consistency
) -> bool:
    """Whether a read-only transaction, which transfers no values, shows that the pairs are current."""
    # Consul requires write access for check-not-exists.
    operations = [
        {"Verb": "check-index", "Key": key, "Index": pair.modify_index}
        if (pair := pairs[key])
        else {"Verb": "get", "Key": key}
        for key in keys
    ]
    missing = {position for position, key in enumerate(keys) if pairs[key] is None}
    try:
        parse_results((await _transact(kv, operations, mode)).body)
    except TransactionFailed as error:
        failures = dict(error.failures)
        return failures.keys() == missing and all(
            message.endswith("doesn't exist") for message in failures.values()
        )
    except BadRequest, UnicodeEncodeError:  # for example, a proxy allows only GET
        return False
    return not missing


async def _transact(kv: KvnodeClient, operations: Sequence[object], mode: Consistency) -> Reply:
    body = json.dumps([{"KV": each} for each in operations], ensure_ascii=False).encode()
    return await kv.requester.request("PUT", "/v1/txn", make_query(mode), body=body, safe=True)
