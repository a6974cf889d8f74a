"""DNS responses over TCP, which may hold thousands of records."""

import asyncio
import sys
from collections import Counter
from itertools import permutations
from typing import Any

import pytest
from dnslib import DNSRecord

from kvnode.server.api.dns import DnsSettings, wire
from kvnode.server.api.dns.truncation import AnswerItem, ResponseLimits, choose
from kvnode.server.core.store.encoding.catalog import Service
from tests.server.api.dns.zones import register, running
from tests.support.replicas import ObservedReplica
from tests.support.work import Counted, measure

QUESTION = bytes(DNSRecord.question("web.service.consul").pack())


def test_choosing_a_record_takes_fewer_than_three_calls() -> None:
    items = [
        AnswerItem(wire.ResourceRecord(b"", wire.A, 0, number.to_bytes(4)))
        for number in range(5000)
    ]
    question, limits = wire.read_question(QUESTION), ResponseLimits.of(DnsSettings())
    calls = 0

    def count(frame: Any, event: str, _: Any) -> None:
        nonlocal calls
        calls += event == "call" and frame.f_globals["__name__"].startswith("kvnode")

    sys.setprofile(count)
    try:
        reply = choose(items, question, limits, lambda _: (), is_tcp=True)
    finally:
        sys.setprofile(None)
    assert len(reply.answer) == 4092
    assert calls < 3 * len(reply.answer)


@pytest.mark.parametrize("allow_stale", [True, False])
async def test_tcp_clients_share_one_time_budget(
    monkeypatch: pytest.MonkeyPatch, allow_stale: bool
) -> None:
    monkeypatch.setattr("kvnode.common.scheduling.budget_table.DNS_RESPONSES_S", 0.0)
    counted, write = Counted(), wire.write_reply

    def counting(*args: Any) -> bytes:
        counted.now += 1
        return write(*args)

    monkeypatch.setattr(wire, "write_reply", counting)
    replica = ObservedReplica()
    register(replica, Service("n", "web", "web"))
    async with running(replica, dns_allow_stale=allow_stale) as server:
        clients = [await asyncio.open_connection("127.0.0.1", server.port) for _ in range(10)]
        for _, writer in clients:
            writer.write(len(QUESTION).to_bytes(2) + QUESTION)
        await measure(counted, lambda: asyncio.gather(*[one.readexactly(2) for one, _ in clients]))
        for _, writer in clients:
            writer.close()
    assert (counted.most, counted.all) == (1, len(clients))


def test_every_order_of_instances_is_equally_likely() -> None:
    items = [AnswerItem(wire.ResourceRecord(b"", wire.A, 0, bytes([n] * 4))) for n in range(5)]
    question, limits = wire.read_question(QUESTION), ResponseLimits.of(DnsSettings())
    counts = Counter(
        tuple(choose(items, question, limits, lambda _: (), is_tcp=False).answer)
        for _ in range(12_000)
    )
    assert counts.keys() == set(permutations([item.answer for item in items], 3))
    assert all(100 < count < 300 for count in counts.values()), "seven standard deviations"
