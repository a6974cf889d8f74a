"""Reconstructs which key a move has renamed to which.

The history records only that an entry changed a key by a move. A move replaces one prefix with another in
every key, so the names reveal those prefixes.
"""

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.store.encoding.retention import common_prefix
from kvnode.server.core.store.past import Instant, Past


def renames(past: Past, index: int, existed: dict[bytes, bool]) -> Steps[dict[bytes, bytes]]:
    """Return the target of each source of a move. It is empty if the history cannot tell them apart.

    Args:
        past: The history.
        index: The index of the move.
        existed: Whether each key that the move changed existed before, in the order of the keys. A key can be
            both a source and a target. A target is absent if it already had the moved value.
    """
    written: list[bytes] = []
    deleted: list[bytes] = []
    for key, did_exist in existed.items():
        after = past.traced(key, Instant(index, index)) if did_exist else None
        (written if after is None or after.record else deleted).append(key)
        yield
    for candidate in existed if written else ():
        if existed[candidate] and candidate != written[0]:
            suffix = len(common_prefix(candidate[::-1], written[0][::-1]))
            source = candidate[: len(candidate) - suffix]
            target = written[0][: len(written[0]) - suffix]
            targets = yield from _applying(source, target, written, deleted, existed)
            if targets:
                return targets
        yield
    return {}


def _applying(
    source: bytes,
    target: bytes,
    written: list[bytes],
    deleted: list[bytes],
    existed: dict[bytes, bool],
) -> Steps[dict[bytes, bytes]]:
    """Return the renames by a pair of prefixes, or nothing unless they explain every changed key."""
    targets: dict[bytes, bytes] = {}
    for key in written:
        origin = source + key[len(target) :]
        if not key.startswith(target) or not existed.get(origin):
            return {}
        targets[origin] = key
        yield
    for key in deleted:
        if not key.startswith(source):
            return {}
        targets[key] = target + key[len(source) :]
        yield
    return targets
