"""Shared fuzzing support: mutations, time and memory limits, and reproducible seeds.

A fuzz target takes a random generator, builds one input, and checks its invariants. ``KVNODE_TEST_SEED``
selects the inputs, and ``KVNODE_FUZZ_CASES`` sets the number of cases of a soak run.
"""

import gc
import os
import random
import resource
import signal
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from types import FrameType

import pytest

from tests.support.seeds import BASE_SEED

in_every_tier = pytest.mark.parametrize(
    "cases",
    [
        pytest.param(150, id="short", marks=pytest.mark.slow),
        pytest.param(2500, id="long", marks=pytest.mark.integration),
        pytest.param(
            int(os.environ.get("KVNODE_FUZZ_CASES", "10000")), id="soak", marks=pytest.mark.soak
        ),
    ],
)
"""Gives a fuzz test its number of ``cases``."""
CASE_S_MAX = 5.0
"""CPU time limit per case. A typical case takes about 1 ms."""
GROWTH_BYTES_MAX = 96 << 20
"""Limit on peak memory growth, which allows for one large input and allocator overhead."""
HEADROOM_BYTES = 3 << 30
"""Address space limit per case. Allocating for a forged length raises ``MemoryError``."""

INTERESTING = (0, 1, 7, 8, 127, 128, 255, 256, 4095, 4096, 65535, 65536, 2**31 - 1, 2**31,
               2**32 - 1, 2**53, 2**63 - 1, 2**63, 2**64 - 1)  # fmt: skip


class Hang(BaseException):
    """A case exceeded its time limit. Code under test must not catch this."""


def fuzz(case: Callable[[random.Random], None], cases: int) -> None:
    """Run cases within the time and memory limits, each with its own random generator."""
    with bounded() as watch:
        for number in range(cases):
            watch(f"seed {BASE_SEED}, case {number}")
            rng = random.Random(BASE_SEED * 1_000_003 + number)
            try:
                case(rng)
            except Hang:
                raise
            except BaseException as error:
                error.add_note(f"repeat with KVNODE_TEST_SEED={BASE_SEED}, case {number}")
                raise


@contextmanager
def bounded() -> Iterator[Callable[[str], None]]:
    """Limit the time per case and the total memory. Yields a function that starts a case."""
    name = "the first case"

    def hang(_number: int, _frame: FrameType | None) -> None:
        raise Hang(f"{name}: timed out after {CASE_S_MAX} s")

    def begin(label: str) -> None:
        nonlocal name
        name = label
        signal.setitimer(signal.ITIMER_PROF, CASE_S_MAX)

    gc.collect()
    soft, hard = resource.getrlimit(resource.RLIMIT_AS)
    resource.setrlimit(resource.RLIMIT_AS, (_address_space() + HEADROOM_BYTES, hard))
    former = signal.signal(signal.SIGPROF, hang)
    before = peak_bytes()
    try:
        yield begin
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
        signal.signal(signal.SIGPROF, former)
        resource.setrlimit(resource.RLIMIT_AS, (soft, hard))
    grown = peak_bytes() - before
    assert grown < GROWTH_BYTES_MAX, f"the process grew by {grown >> 20} MiB"


def peak_bytes() -> int:
    """Return the peak resident memory of this process."""
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024


def _address_space() -> int:
    with open("/proc/self/statm", encoding="ascii") as statm:
        return int(statm.read().split()[0]) * resource.getpagesize()


# -- mutations ------------------------------------------------------------------------------------


def flip(rng: random.Random, data: bytearray) -> None:
    """Flip one bit."""
    if data:
        data[rng.randrange(len(data))] ^= 1 << rng.randrange(8)


def truncate(rng: random.Random, data: bytearray) -> None:
    """Drop the end of the data."""
    del data[rng.randrange(len(data) + 1) :]


def remove(rng: random.Random, data: bytearray) -> None:
    """Remove a random slice."""
    start = rng.randrange(len(data) + 1)
    del data[start : start + rng.choice((1, 2, 4, 16, 512))]


def insert(rng: random.Random, data: bytearray) -> None:
    """Insert random bytes."""
    at = rng.randrange(len(data) + 1)
    data[at:at] = rng.randbytes(rng.choice((1, 2, 4, 16, 100)))


def repeat(rng: random.Random, data: bytearray) -> None:
    """Repeat a random slice several times."""
    start = rng.randrange(len(data) + 1)
    piece = data[start : start + rng.choice((1, 8, 64, 512))]
    data[start:start] = piece * rng.choice((1, 2, 30))


def overwrite(rng: random.Random, data: bytearray) -> None:
    """Overwrite a slice with zeros, ones or random bytes."""
    start = rng.randrange(len(data) + 1)
    size = min(rng.choice((1, 4, 8, 512, 4096)), len(data) - start)
    fill = rng.choice((bytes(size), b"\xff" * size, rng.randbytes(size)))
    data[start : start + size] = fill


def lie(rng: random.Random, data: bytearray) -> None:
    """Overwrite bytes with another integer, in order to hit length and count fields."""
    width = rng.choice((1, 2, 4, 8))
    if len(data) >= width:
        at = rng.randrange(len(data) - width + 1)
        number = rng.choice(INTERESTING) % (1 << 8 * width)
        data[at : at + width] = number.to_bytes(width, rng.choice(("little", "big")))


def swap(rng: random.Random, data: bytearray) -> None:
    """Swap two slices."""
    size = rng.choice((1, 4, 32, 512))
    if len(data) >= 2 * size:
        a = rng.randrange(len(data) - 2 * size + 1)
        b = rng.randrange(a + size, len(data) - size + 1)
        data[a : a + size], data[b : b + size] = data[b : b + size], data[a : a + size]


MUTATIONS: tuple[Callable[[random.Random, bytearray], None], ...] = (
    flip, flip, flip, truncate, remove, insert, repeat, overwrite, lie, lie, swap,
)  # fmt: skip


def mutate(rng: random.Random, valid: bytes, others: Sequence[bytes] = ()) -> bytes:
    """Apply one to four mutations, or occasionally splice in another input or return noise."""
    dice = rng.random()
    if dice < 0.02:
        return rng.randbytes(rng.choice((0, 1, 3, 64, 600)))
    data = bytearray(valid)
    if dice < 0.12 and others:
        other = rng.choice(others)
        data[rng.randrange(len(data) + 1) :] = other[rng.randrange(len(other) + 1) :]
    for _ in range(rng.choice((1, 1, 1, 2, 4))):
        rng.choice(MUTATIONS)(rng, data)
    return bytes(data)


# -- values ---------------------------------------------------------------------------------------


def value(rng: random.Random, depth: int = 3) -> object:
    """Return a random value that JSON or msgpack can represent."""
    kind = rng.randrange(9 if depth else 7)
    match kind:
        case 0:
            return rng.choice((None, True, False))
        case 1:
            return rng.choice((1, -1)) * rng.choice(INTERESTING) % 2**64
        case 2:
            return rng.choice((0.0, -1.5, 1e308, float("inf"), float("nan")))
        case 3 | 4:
            return text(rng)
        case 5 | 6:
            return rng.choice((-1, 0, 1, 2, rng.randrange(1000)))
        case 7:
            return [value(rng, depth - 1) for _ in range(rng.randrange(5))]
        case _:
            return {text(rng): value(rng, depth - 1) for _ in range(rng.randrange(4))}


def text(rng: random.Random) -> str:
    """Return a random string that is ordinary, unusual or long."""
    alphabet = rng.choice(
        ("abcxyz-019", "é\u2028\U0001f600\x7f\x00 \t", "0123456789.-+e", '[]{}",:')
    )
    size = rng.choice((0, 1, 3, 8, 36, 300))
    return "".join(rng.choice(alphabet) for _ in range(size))
