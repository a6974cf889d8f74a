"""Generates large amounts of reproducible values quickly."""

import json
import random
from functools import cache

KINDS = ("json", "random")
_POOL_BYTES = 4 << 20
"""Far more than a compressor's window, so that values from the same pool do not compress together."""


@cache
def _random_pool() -> bytes:
    return random.Random(0).randbytes(_POOL_BYTES)


@cache
def _json_pool() -> bytes:
    rng = random.Random(0)
    records = [
        {
            "id": f"{rng.getrandbits(96):024x}",
            "service": rng.choice(("web", "billing", "search", "mail")),
            "address": f"10.{rng.randrange(256)}.{rng.randrange(256)}.{rng.randrange(256)}",
            "port": rng.randrange(1024, 65536),
            "enabled": rng.random() < 0.9,
        }
        for _ in range(_POOL_BYTES // 100)
    ]
    return json.dumps(records).encode()


def value(kind: str, size: int, seed: int) -> bytes:
    """Return ``size`` random bytes, or a JSON array of service records of about that size."""
    start = seed * 2_654_435_761 % (_POOL_BYTES - size)
    if kind == "random":
        return _random_pool()[start : start + size]
    pool = _json_pool()
    start = pool.index(b"{", start)
    return b"[%b]" % pool[start : pool.index(b"}", start + size) + 1]
