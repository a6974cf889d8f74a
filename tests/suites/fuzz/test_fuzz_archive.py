"""Fuzzing of snapshot archives that are corrupt, or forged with valid checksums.

Reading an archive must raise ``BadArchive`` or produce a consistent store. It must raise no other
exception and use little memory.
"""

import gzip
import io
import random
from collections.abc import Callable
from functools import cache

import pytest

from kvnode.errors import BadArchive
from kvnode.server.api.backup.archive import load, open_container
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.restore import RestoreFinish, RestorePiece
from kvnode.server.core.store.encoding.validation import INT64_MAX
from kvnode.server.core.store.store import Store
from tests.suites.fuzz.harness import fuzz, in_every_tier, mutate
from tests.support.archives import CONSUL, SESSION, archive, key, meta, state, sums, tar
from tests.support.store.checks import check
from tests.support.store.memory import MemoryEngine
from tests.support.store.restores import RESTORE, apply

STATE_BYTES_MAX = 1 << 20


@cache
def states() -> tuple[bytes, ...]:
    many = [key(b"k/%02d" % number, bytes(number)) for number in range(20)]
    timed = key(b"t", b"v", Kvnode={b"TTL": 10**9})
    delays = {b"LastIndex": 5, b"Kvnode": {b"LockDelays": [[b"a", 10**9]]}}
    return state(), state([(3, SESSION), *many, timed], delays), state(CONSUL[::-1]), state([])


def build(content: bytes) -> bytes:
    files = {"meta.json": meta(len(content)), "state.bin": content}
    return tar([*files.items(), ("SHA256SUMS", sums(files))])


def consume(data: bytes) -> None:
    """Restore an archive completely, as the server does."""
    try:
        container = open_container(
            io.BytesIO(data), io.BytesIO(), STATE_BYTES_MAX, lambda _size: None
        )
        pieces = list(load(container.state).pieces(INT64_MAX))
    except BadArchive:
        return
    store = Store(MemoryEngine())
    commands: list[Command] = [RestorePiece(RESTORE, n, data) for n, data in enumerate(pieces)]
    values = apply(store, [*commands, RestoreFinish(RESTORE, len(pieces))], MemoryEngine)
    assert values == [True] * len(values)
    assert check(store) == []


def corrupt_case(rng: random.Random) -> None:
    """Mutate the compressed file."""
    consume(mutate(rng, archive(rng.choice(states())), [archive()]))


def tar_case(rng: random.Random) -> None:
    """Mutate the tar file inside a valid gzip stream."""
    consume(gzip.compress(mutate(rng, build(rng.choice(states())), [build(states()[0])]), 1))


def state_case(rng: random.Random) -> None:
    """Mutate the state and recompute the checksums."""
    consume(gzip.compress(build(mutate(rng, rng.choice(states()), states())), 1))


def meta_case(rng: random.Random) -> None:
    """Mutate the metadata with valid checksums, or mutate the checksum list."""
    content = states()[3]
    files = {"meta.json": mutate(rng, meta(len(content))), "state.bin": content}
    listed = sums(files)
    if rng.random() < 0.5:
        listed = mutate(rng, listed)
    consume(gzip.compress(tar([*files.items(), ("SHA256SUMS", listed)]), 1))


TARGETS = [corrupt_case, tar_case, state_case, meta_case]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("case", TARGETS)
@in_every_tier
def test_fuzzed_archive_is_rejected_or_consistent(
    case: Callable[[random.Random], None], cases: int
) -> None:
    fuzz(case, cases // len(TARGETS))
