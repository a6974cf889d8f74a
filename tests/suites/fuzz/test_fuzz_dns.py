"""Fuzzing of the DNS server: any message gets a response within the size limit, or is dropped."""

import asyncio
import random
import struct
from functools import cache

from dnslib import DNSError, DNSRecord

from kvnode.server.api.dns import DnsServer, DnsSettings
from tests.suites.fuzz.harness import fuzz, in_every_tier, mutate
from tests.support.replicas import ObservedReplica

NAMES = [
    b"\x06consul\x07service\x06consul",
    b"\x08kvnode-0\x04node\x06consul",
    b"\x011\x010\x010\x0210\x07in-addr\x04arpa",
]
OPT = struct.pack("!BHHIHHHHBB3s", 0, 41, 1232, 0, 11, 8, 7, 1, 24, 0, b"\x0a\x01\x01")


@cache
def server() -> DnsServer:
    replica = ObservedReplica()
    return DnsServer(replica, DnsSettings(), lambda: replica.store)


async def answer_query(message: bytes, *, is_tcp: bool) -> bytes | None:
    answer = server().answer(message, is_tcp=is_tcp)
    return answer if answer is None or isinstance(answer, bytes) else await answer


def message_case(rng: random.Random) -> None:
    extra = rng.randrange(2)
    kind = rng.choice((1, 2, 6, 12, 16, 28, 33, 255))
    question = rng.choice(NAMES) + struct.pack("!BHH", 0, kind, 1)
    whole = struct.pack("!6H", rng.randrange(65536), 0x100, 1, 0, 0, extra) + question + OPT * extra
    message = mutate(rng, whole) if rng.random() < 0.9 else whole
    is_tcp = rng.random() < 0.2
    answer = asyncio.run(answer_query(message, is_tcp=is_tcp))
    if answer is None:
        return
    assert answer[:2] == message[:2]
    assert len(answer) <= (65535 if is_tcp else 1232)
    assert answer[2] & 0x80
    try:
        asked = DNSRecord.parse(message)
    except DNSError, UnicodeDecodeError:  # Queries may contain non-ASCII names.
        assert message != whole
        return
    read = DNSRecord.parse(answer)
    assert read.header.id == asked.header.id
    assert read.questions in ([], asked.questions)


@in_every_tier
def test_fuzzed_message_gets_a_valid_response_or_none(cases: int) -> None:
    fuzz(message_case, cases)
