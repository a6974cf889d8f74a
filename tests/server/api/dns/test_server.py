"""The DNS server: sockets, recursors, ACLs and limits.

``tests/suites/conformance/test_dns_against_consul.py`` compares the content of responses with Consul's.
"""

import asyncio
import json
import shutil
import struct
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from dnslib import RCODE, A, DNSRecord

from kvnode.common.scheduling.steps import Steps
from kvnode.errors import NoLeader, PermissionDenied
from kvnode.server.api.auth.enforcer import AccessControl
from kvnode.server.api.dns import DnsServer, DnsSettings
from kvnode.server.api.dns.catalog_cache import CatalogCache, HealthyInstances, Unfinished
from kvnode.server.api.http import HttpSettings
from kvnode.server.core.catalog.prepared_queries import rows_to_write
from kvnode.server.core.catalog.query_definitions import read_query
from kvnode.server.core.store.commands.acl import AclWrite
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.encoding.catalog import UNREACHABLE_CHECK, Check, Node, Service
from kvnode.server.core.store.store import Store
from kvnode.server.replication.transport import resolve
from tests.server.api.dns.zones import define, register, running
from tests.support.dns_server import DnsServer as OtherServer
from tests.support.replicas import ObservedReplica
from tests.support.store import memory
from tests.support.work import ROWS, ROWS_MAX, Counted, measure

pytestmark = pytest.mark.usefixtures("virtual_time")


class Client(asyncio.DatagramProtocol):
    def __init__(self) -> None:
        self.answers: asyncio.Queue[bytes] = asyncio.Queue()

    def datagram_received(self, data: bytes, _: Any) -> None:
        self.answers.put_nowait(data)


async def look_up(server: DnsServer, name: str, kind: str = "A") -> DNSRecord:
    transport, client = await asyncio.get_running_loop().create_datagram_endpoint(
        Client, remote_addr=("127.0.0.1", server.port)
    )
    transport.sendto(bytes(DNSRecord.question(name, kind).pack()))
    try:
        async with asyncio.timeout(10):
            return DNSRecord.parse(await client.answers.get())
    finally:
        transport.close()


async def test_several_queries_on_one_connection() -> None:
    async with running() as server:
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        for name in ("kvnode-0.node.consul", "consul.service.consul"):
            message = bytes(DNSRecord.question(name).pack())
            writer.write(struct.pack("!H", len(message)) + message)
            answer = await reader.readexactly(int.from_bytes(await reader.readexactly(2), "big"))
            assert str(DNSRecord.parse(answer).a.rdata) == "10.0.0.1"
        writer.close()


async def test_pipelined_queries_let_other_tasks_run() -> None:
    count, turns = 200, 0

    async def take_turns() -> None:
        nonlocal turns
        while True:
            turns += 1
            await asyncio.sleep(0)

    async with running() as server:
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        others = asyncio.create_task(take_turns())
        message = bytes(DNSRecord.question("consul.service.consul").pack())
        writer.write((struct.pack("!H", len(message)) + message) * count)
        for _ in range(count):
            await reader.readexactly(int.from_bytes(await reader.readexactly(2), "big"))
        others.cancel()
        writer.close()
    assert turns >= count


async def test_too_many_connections_are_closed() -> None:
    async with running(tcp_clients_max=1) as server:
        _, first = await asyncio.open_connection("127.0.0.1", server.port)
        await asyncio.sleep(0)
        reader, second = await asyncio.open_connection("127.0.0.1", server.port)
        async with asyncio.timeout(10):
            assert await reader.read() == b""
        first.close()
        second.close()


async def test_long_response_holds_as_many_instances_as_fit() -> None:
    """Compression pointers cannot reach names after the first 16 KiB, so those are written in full."""
    replica = ObservedReplica()
    service = Service("", "web", "web", port=80)
    names = [f"node-{number}" for number in range(1000)]
    replica.apply(
        *[Register(name, Node("", name, "10.1.1.1"), service._replace(node=name)) for name in names]
    )
    server = DnsServer(replica, DnsSettings(), lambda: replica.store)
    question = bytes(DNSRecord.question("web.service.consul", "SRV").pack())
    answer = server.answer(question, is_tcp=True)
    assert answer is not None
    if not isinstance(answer, bytes):
        answer = await answer
    assert 65_000 < len(answer) < 65_536
    _, _, _, answers, _, additional = struct.unpack_from("!6H", answer)
    assert answers == additional > 700


async def test_large_service_is_read_in_several_iterations(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvnode.common.scheduling.budget_table.DNS_CATALOG_S", 0.0)
    replica = ObservedReplica()
    for number in range(100):
        register(replica, Service(f"n{number}", "web", "web", tags=("a",), port=80))
    server = DnsServer(replica, DnsSettings(), lambda: replica.store)
    for name, kind in (("web.service.consul", "A"), ("a.web.service.consul", "SRV")):
        message = bytes(DNSRecord.question(name, kind).pack())
        waiting = [server.answer(message, is_tcp=False) for _ in range(2)]
        for answer in waiting:
            assert not isinstance(answer, bytes)
            assert answer is not None
            assert DNSRecord.parse(await answer).rr
        assert isinstance(server.answer(message, is_tcp=False), bytes), "the result is cached now"


async def test_expensive_result_is_served_while_it_is_refreshed() -> None:
    now = 0.0

    def begin(value: str) -> Callable[[], Steps[str]]:
        def steps() -> Steps[str]:
            nonlocal now
            for _ in range(100):
                now += 0.001
                yield
            return value

        return steps

    catalog = CatalogCache(only_passing=False, clock=lambda: now)
    with pytest.raises(Unfinished) as unfinished:
        catalog.find("q", 1, begin("one"))
    await unfinished.value.end
    for later_s, found in ((0.9, "one"), (0.6, "one"), (0.0, "two")):
        now += later_s
        assert catalog.find("q", 2, begin("two")) == found
        await asyncio.sleep(0)
        while catalog._pending:  # noqa: ASYNC110 - a background refresh has no event
            await asyncio.sleep(0)
    now += 3
    with pytest.raises(Unfinished):
        catalog.find("q", 3, begin("three"))
    store = ObservedReplica().store
    catalog.use_store(store)
    with pytest.raises(Unfinished) as unfinished:
        catalog.find("q", 1, begin("one"))
    await unfinished.value.end
    for version, later_s, shortcut in ((2, 0.0, None), (2, 1.5, None), (1, 0.0, "one")):
        now += later_s
        catalog.use_store(store)
        catalog.add_shortcut("s", catalog.find("q", version, begin("two")))
        assert catalog.shortcut("s") == shortcut, "an outdated result must not outlast its refresh"
    catalog.forget()


async def test_repeated_query_is_looked_up_again_only_after_a_catalog_change(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    replica, lookups, healthy = ObservedReplica(), [], CatalogCache.healthy
    monkeypatch.setattr(CatalogCache, "healthy", lambda *of: lookups.append(of) or healthy(*of))
    async with running(replica) as server:
        for count in (1, 2):
            register(replica, Service(f"n{count}", "web", "web", address=f"10.0.0.{count}"))
            assert len((await look_up(server, "web.service.consul")).rr) == count
            lookups.clear()
            replica.apply(KvSet(b"unrelated", b"%d" % count))
            assert len((await look_up(server, "WEB.service.consul")).rr) == count
            assert not lookups


async def test_acl_change_clears_the_cache() -> None:
    seen, blind = ObservedReplica(), ObservedReplica()
    register(seen, Service("n1", "web", "web", port=80))
    register(blind, Service("n1", "other", "other", port=80))
    stores = [seen.store]
    async with running(seen, lambda: stores[0]) as server:
        assert (await look_up(server, "web.service.consul")).rr
        stores[0] = blind.store
        assert not (await look_up(server, "web.service.consul")).rr


async def test_alias_shared_by_all_instances_is_resolved_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    replica, asked = ObservedReplica(), []
    for number in range(20):
        service = Service(f"n{number}", "web", "web", address="web.service.consul", port=80)
        register(replica, service)
    healthy = CatalogCache.healthy

    def count(catalog: CatalogCache, service: str) -> HealthyInstances:
        asked.append(service)
        return healthy(catalog, service)

    monkeypatch.setattr(CatalogCache, "healthy", count)
    server = DnsServer(replica, DnsSettings(), lambda: replica.store)
    message = bytes(DNSRecord.question("web.service.dc1.consul", "SRV").pack())
    answer = server.answer(message, is_tcp=False)
    assert isinstance(answer, bytes)
    assert DNSRecord.parse(answer).rr
    assert asked == ["web", "web"]


async def test_instance_with_failing_check_disappears_immediately() -> None:
    replica = ObservedReplica()
    web = Service("n1", "web", "web", port=80)
    async with running(replica) as server:
        for status, found in (("passing", 1), ("critical", 0), ("passing", 1)):
            register(replica, web, status)
            assert len((await look_up(server, "web.service.consul")).rr) == found


async def test_external_names_are_forwarded() -> None:
    replica = ObservedReplica()
    register(replica, Service("n1", "out", "out", address="host.example", port=1))
    with OtherServer() as other:
        other.zone["host.example", "A"] = [A("10.9.9.9")]
        async with running(replica, dns_recursors=(other.address,)) as server:
            assert str((await look_up(server, "host.example")).a.rdata) == "10.9.9.9"
            for _ in range(10):  # the CNAME must always precede its address
                found = await look_up(server, "out.service.consul")
                assert [str(row.rdata) for row in found.rr] == ["host.example.", "10.9.9.9"]
            assert (await look_up(server, "none.example")).header.rcode == RCODE.NXDOMAIN
            other.rcode = RCODE.SERVFAIL
            assert (await look_up(server, "host.example")).header.rcode == RCODE.SERVFAIL


@pytest.mark.real_time
@pytest.mark.parametrize("is_enabled", [True, False])
async def test_aliases_are_resolved_by_the_system_without_recursors(
    monkeypatch: pytest.MonkeyPatch, is_enabled: bool
) -> None:
    hosts = {"db.shop.svc": ["fd00::9", "10.9.9.9"]}
    monkeypatch.setattr(resolve, "_getaddrinfo", lambda host: hosts.get(host, OSError("unknown")))
    replica = ObservedReplica()
    for name in ("db", "gone"):
        register(replica, Service("n1", name, name, address=f"{name}.shop.svc", port=1))
    async with running(replica, dns_resolve_aliases=is_enabled) as server:
        for name, kind, ips in (
            ("db", "A", ["10.9.9.9"]),
            ("db", "AAAA", ["fd00::9"]),
            ("gone", "A", []),
        ):
            found = await look_up(server, f"{name}.service.consul", kind)
            assert [str(row.rdata) for row in found.rr] == [f"{name}.shop.svc.", *ips * is_enabled]
        assert (await look_up(server, "db.shop.svc")).header.rcode == RCODE.REFUSED


async def test_pending_queries_are_limited() -> None:
    with OtherServer() as other:
        other.silent = True
        settings = {"dns_recursors": (other.address,), "dns_recursor_timeout_s": 0.3}
        async with running(forwarded_max=1, **settings) as server:
            answers = await asyncio.gather(*[look_up(server, "host.example") for _ in range(2)])
            codes = sorted([answer.header.rcode for answer in answers])
            assert codes == [RCODE.SERVFAIL, RCODE.REFUSED]


async def test_acls_hide_names() -> None:
    replica = ObservedReplica()
    for policy, code in (("allow", RCODE.NOERROR), ("deny", RCODE.NXDOMAIN)):
        settings = HttpSettings(acl_enabled=True, acl_default_policy=policy)
        async with running(replica, AccessControl(replica, settings).dns_store) as server:
            assert (await look_up(server, "kvnode-0.node.consul")).header.rcode == code


async def test_unknown_default_token_gives_servfail() -> None:
    def refuse() -> Store:
        raise PermissionDenied("ACL not found")

    async with running(visible=refuse) as server:
        answer = await look_up(server, "kvnode-0.node.consul")
        assert answer.header.rcode == RCODE.SERVFAIL


async def test_leader_is_required_if_stale_reads_are_disabled() -> None:
    replica = ObservedReplica()
    replica.read_error = NoLeader()
    async with running(replica, dns_allow_stale=False) as server:
        assert (await look_up(server, "kvnode-0.node.consul")).header.rcode == RCODE.SERVFAIL
    async with running(replica) as server:
        assert (await look_up(server, "kvnode-0.node.consul")).header.rcode == RCODE.NOERROR


async def test_metadata_is_omitted_if_it_does_not_fit() -> None:
    replica = ObservedReplica()
    meta = tuple([(f"key-{number}", "x" * 40) for number in range(10)])
    node = Node("", "n1", "10.1.1.1", meta=meta)
    replica.apply(Register("n1", node))
    async with running(replica) as server:
        found = await look_up(server, "n1.node.consul")
        assert ([str(row.rdata) for row in found.rr], found.ar) == (["10.1.1.1"], [])
        found = await look_up(server, "n1.node.consul", "TXT")
        assert (found.header.tc, found.rr) == (1, [])


@pytest.mark.integration
@pytest.mark.real_time
async def test_dig_can_parse_the_response() -> None:
    dig = shutil.which("dig")
    if dig is None:
        pytest.skip("no dig here")
    async with running() as server:
        words = ("@127.0.0.1", "-p", str(server.port), "+short", "consul.service.consul", "SRV")
        for more in ((), ("+tcp",), ("+noedns",), ("+nocookie", "+subnet=10.0.0.0/8")):
            process = await asyncio.create_subprocess_exec(
                dig, *words, *more, stdout=asyncio.subprocess.PIPE
            )
            out, _ = await process.communicate()
            assert out == b"1 1 8300 kvnode-0.node.dc1.consul.\n"


async def test_prepared_query_puts_the_near_node_first() -> None:
    replica = ObservedReplica()
    for number in range(30):
        register(replica, Service(f"n{number}", "web", "web", port=number))
    async with running(replica) as server:
        for ttl_s, near, port in ((40, "n7", 7), (41, "n8", 8)):
            define(replica, ttl_s, Near=near)
            found = [await look_up(server, "q.1.query.consul", "SRV") for _ in range(20)]
            assert {answer.rr[0].rdata.port for answer in found} == {port}
        define(replica, 42, Near="none")
        found = [await look_up(server, "q.1.query.consul", "SRV") for _ in range(20)]
        assert len({answer.rr[0].rdata.port for answer in found}) > 1


async def test_prepared_query_has_an_rfc_2782_name() -> None:
    replica = ObservedReplica()
    for port, name in enumerate(("db", "dotted", "literal", "web"), 1):
        register(replica, Service("n1", name, name, port=port))

    def store(name: str, service: str, **fields: object) -> None:
        body = {"Name": name, "Service": {"Service": service}, **fields}
        query = read_query(json.dumps(body).encode())._replace(query_id=f"id-{service}")
        replica.apply(AclWrite(replica.store.data_index, tuple(rows_to_write(query))))

    async with running(replica) as server:

        async def ports(name: str) -> list[int] | None:
            answer = await look_up(server, f"{name}.consul", "SRV")
            is_missing = answer.header.rcode == RCODE.NXDOMAIN
            return None if is_missing else [record.rdata.port for record in answer.rr]

        store("db", "db")
        store("a.b", "dotted")
        store("_own._tcp", "literal")
        expected = {
            "_db._tcp.query": [1], "_DB._udp.query.dc1": [1], "_a.b._tcp.query": [2],
            "_own._tcp.query": [3], "_tcp.query": [], "b._tcp.query": [], "_web._tcp.query": None,
            "db._tcp.query": None, "_db.tcp.query": None,
        }  # fmt: skip
        assert {name: await ports(name) for name in expected} == expected
        store("", "${name.full}", Template={"Type": "name_prefix_match"})
        expected["_web._tcp.query"] = [4]
        assert {name: await ports(name) for name in expected} == expected
        for regexp in (r"^_(.+)\._tcp$", "^(.+)$"):
            store("", "${match(1)}", Template={"Type": "name_prefix_match", "Regexp": regexp})
            assert await ports("_web._tcp.query") == [4]

        # Without its underscores, the name would not match, and would select every instance.
        by_tag = {"Type": "name_prefix_match", "Regexp": r"^_(.+)\._tcp$", "RemoveEmptyTags": True}
        store("", "web", Template=by_tag, Service={"Service": "web", "Tags": ["${match(1)}"]})
        assert await ports("_primary._tcp.query") is None


async def test_prepared_query_sets_the_ttl() -> None:
    replica = ObservedReplica()
    register(replica, Service("n1", "web", "web", tags=("new",), port=80), "warning")
    write = partial(define, replica)
    async with running(replica) as server:
        write(11, Tags=["NEW"])
        assert [answer.ttl for answer in (await look_up(server, "q.1.query.consul")).rr] == [11]
        write(12)
        found = await look_up(server, "q.1.query.consul", "SRV")
        assert [answer.ttl for answer in found.rr] == [12]
        write(13, OnlyPassing=True)
        for name in ("q.1", "q"):
            answer = await look_up(server, f"{name}.query.consul")
            assert answer.header.rcode == RCODE.NXDOMAIN


async def test_prepared_query_that_ignores_serf_health_keeps_an_unreachable_node() -> None:
    replica = ObservedReplica()
    register(replica, Service("n1", "web", "web", port=80))
    unreachable = Check("n1", UNREACHABLE_CHECK, "", "critical", is_local=True)
    replica.apply(Register("n1", checks=(unreachable,)))
    async with running(replica) as server:
        for ttl_s, ignored, count in ((12, ["c"], 0), (13, ["serfHealth"], 1)):
            define(replica, ttl_s, IgnoreCheckIDs=ignored)
            assert len((await look_up(server, "q.1.query.consul")).rr) == count


async def answered(server: DnsServer, name: str, kind: str = "A") -> DNSRecord:
    answer = server.answer(bytes(DNSRecord.question(name, kind).pack()), is_tcp=False)
    assert answer is not None
    return DNSRecord.parse(answer if isinstance(answer, bytes) else await answer)


@pytest.mark.parametrize("kind", ["A", "SRV"])
async def test_only_aliases_of_chosen_instances_are_resolved(
    kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    replica, asked = ObservedReplica(), []
    for number in range(100):
        service = Service(f"n{number}", "web", "web", address=f"n{number}.node.consul", port=80)
        register(replica, service)
    node = CatalogCache.node

    def count(catalog: CatalogCache, name: str) -> Node | None:
        asked.append(name)
        return node(catalog, name)

    monkeypatch.setattr(CatalogCache, "node", count)
    server = DnsServer(replica, DnsSettings(), lambda: replica.store)
    answer = await answered(server, "web.service.consul", kind)
    assert str([*answer.rr, *answer.ar][-1].rdata) == "10.1.1.1"
    assert len(asked) <= 8


async def test_no_iteration_reads_all_instances(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvnode.common.scheduling.budget_table.DNS_CATALOG_S", 0.0)
    replica, counted = ObservedReplica(), Counted()
    for number in range(ROWS):
        register(replica, Service(f"n{number}", "web", "web", port=80))
    for kind in (memory.MemoryEngine, memory.MemorySnapshot):
        counted.watch(kind, monkeypatch)
    server = DnsServer(replica, DnsSettings(), lambda: replica.store)
    assert (await measure(counted, lambda: answered(server, "web.service.consul"))).rr
    assert counted.most <= ROWS_MAX < counted.all


async def test_queries_of_one_iteration_share_its_time_budget(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now, begun, ends = 0.0, 0, []
    monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: now)

    def steps() -> Steps[None]:
        nonlocal now, begun
        begun += 1
        for _ in range(100):
            now += 0.001
            yield

    catalog = CatalogCache(only_passing=False, clock=lambda: now)
    for question in range(20):
        with pytest.raises(Unfinished) as unfinished:
            catalog.find(question, 1, steps)
        ends.append(unfinished.value.end)
    assert begun <= 4
    await asyncio.wait(ends)
    assert begun == 20
