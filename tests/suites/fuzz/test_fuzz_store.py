"""Fuzzing of stored records and snapshot chunks.

Decoding must return the stored value or raise ``CorruptLog``. A snapshot that differs from the original
dump must never be loaded as a store.
"""

import contextlib
import inspect
import random
from collections.abc import Callable
from functools import cache
from struct import pack_into, unpack_from
from typing import Any
from zlib import crc32

import pytest

from kvnode.errors import CorruptLog
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.kv import KvDelete, KvDeleteTree, KvSet
from kvnode.server.core.store.encoding import history, records
from kvnode.server.core.store.snapshot import load
from kvnode.server.core.store.store import Store
from tests.suites.fuzz.harness import INTERESTING, fuzz, in_every_tier, mutate
from tests.support.store.memory import MemoryEngine

DECODERS: list[Callable[..., Any]] = [
    function
    for module in (records, history)
    for name, function in inspect.getmembers(module, inspect.isfunction)
    if name.startswith("decode_")
]
"""All record decoders, discovered automatically so that new ones are included."""


@cache
def rows() -> tuple[tuple[bytes, bytes], ...]:
    """Return the rows of a store that has every kind of record."""
    engine = MemoryEngine()
    store = Store(engine)
    commands: list[Command] = [
        KvSet(b"k/%02d" % i, bytes([i]) * (i * 7 % 90), flags=i) for i in range(40)
    ]
    commands += [KvDelete(b"k/03"), KvDelete(b"k/04"), KvSet(b"t/a", b""), KvDeleteTree(b"t/")]
    store.apply_batch(list(enumerate(commands, 1)))
    return tuple(engine.scan(b"", None))


@cache
def chunks() -> tuple[bytes, ...]:
    """Return those rows as a snapshot of several chunks."""
    engine = MemoryEngine()
    engine.write(rows())
    dump = Store(engine).dump()
    whole = list(dump)
    dump.close()
    assert len(whole) == 2
    body = list(unpack(whole[0]))
    third = len(body) // 3
    parts = [body[:third], body[third : 2 * third], body[2 * third :]]
    return (*(pack(1, part) for part in parts), whole[-1])


def unpack(chunk: bytes) -> list[tuple[bytes, bytes]]:
    found = []
    at = 13
    while at < len(chunk):
        key, size = unpack_from("<II", chunk, at)
        found.append((chunk[at + 8 : at + 8 + key], chunk[at + 8 + key : at + 8 + key + size]))
        at += 8 + key + size
    return found


def pack(kind: int, part: list[tuple[bytes, bytes]]) -> bytes:
    body = b"".join(
        len(k).to_bytes(4, "little") + len(v).to_bytes(4, "little") + k + v for k, v in part
    )
    head = b"kvs1" + bytes([kind]) + len(part).to_bytes(4, "little")
    return head + crc32(body).to_bytes(4, "little") + body


def test_unmodified_chunks_load_into_the_original_rows() -> None:
    """Otherwise the fuzzed cases would be rejected for the wrong reason."""
    engine = MemoryEngine()
    load(engine, chunks())
    assert tuple(engine.scan(b"", None)) == rows()


def record_case(rng: random.Random) -> None:
    """Run every decoder on mutated rows of every kind."""
    raw, record = rng.choice(rows())
    for decode in DECODERS:
        corrupt_raw = mutate(rng, raw) if rng.random() < 0.5 else raw
        damaged = mutate(rng, record, [row[1] for row in rows()])
        arguments = {"raw": corrupt_raw, "record": damaged, "with_value": rng.random() < 0.5}
        arguments["row"] = damaged
        wanted = inspect.signature(decode).parameters
        with contextlib.suppress(CorruptLog):
            decode(**{name: arguments[name] for name in wanted})


def chunk_case(rng: random.Random) -> None:
    """Drop, duplicate, swap or corrupt chunks, or forge one with a valid checksum."""
    stream = list(chunks())
    has_forged = False
    for _ in range(rng.choice((1, 1, 2))):
        at = rng.randrange(len(stream)) if stream else 0
        dice = rng.random()
        if not stream or dice < 0.1:
            stream.insert(at, rng.choice(chunks()))
        elif dice < 0.2:
            del stream[at]
        elif dice < 0.3:
            rng.shuffle(stream)
        else:
            has_forged |= dice < 0.6
            change = forged if dice < 0.6 else mutate
            stream[at] = change(rng, stream[at])
    engine = MemoryEngine()
    try:
        load(engine, stream)
    except CorruptLog:
        assert engine.get(records.META_KEY) is None, "a rejected snapshot left a usable store"
        return
    found = tuple(engine.scan(b"", None))
    if not has_forged:
        assert found == rows()
    # With forged checksums, changes to derived tables and counters are undetectable, because the digest
    # does not cover them.
    assert marked(found) == marked(rows()), "a forged row was accepted"


def marked(found: tuple[tuple[bytes, bytes], ...]) -> list[tuple[bytes, bytes]]:
    return [row for row in found if row[0][:1] in records.MARKED]


def forged(rng: random.Random, chunk: bytes) -> bytes:
    data = bytearray(mutate(rng, chunk[13:], [c[13:] for c in chunks()]))
    head = bytearray(chunk[:13].ljust(13, b"\0"))
    if rng.random() < 0.3:
        pack_into("<I", head, 5, rng.choice(INTERESTING) % 2**32)
    if rng.random() < 0.2:
        head[4] = rng.choice((1, 2, 3))
    pack_into("<I", head, 9, crc32(data))
    return bytes(head + data)


TARGETS = [record_case, chunk_case]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("case", TARGETS)
@in_every_tier
def test_fuzzed_record_or_chunk_is_rejected_or_valid(case, cases: int) -> None:
    fuzz(case, cases)
