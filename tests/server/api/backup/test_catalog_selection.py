"""The services of members belong to their agents, at every feature level."""

import gzip
from typing import Any

from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.encoding.catalog import UNREACHABLE_CHECK, Check, Node, Service
from tests.server.api.backup.sites import ANOTHER_ID, NewSite, Site, skipped
from tests.support.store.checks import check


async def register(site: Site, name: str, **fields: Any) -> None:
    await site.send("PUT", "/v1/agent/service/register", {"Name": name, **fields})


async def local(site: Site) -> list[Any]:
    return [await site.send("GET", f"/v1/agent/{kind}") for kind in ("services", "checks")]


async def test_a_running_member_keeps_exactly_its_services(new_site: NewSite) -> None:
    site = await new_site()
    await register(site, "gone", Check={"TTL": "30s"})
    await register(site, "changed", Port=1)
    saved = await site.save()
    await site.send("PUT", "/v1/agent/service/deregister/gone")
    await register(site, "changed", Port=2)
    await register(site, "added", Check={"TTL": "30s"})
    before = await local(site)
    assert (await site.restore(saved))["Skipped"] == []
    assert await local(site) == before
    assert check(site.node.replica.store) == []


async def test_a_replaced_member_gets_its_services_back(new_site: NewSite) -> None:
    source, target = await new_site(), await new_site(member_id=ANOTHER_ID)
    await register(source, "web", Tags=["a"], Check={"TTL": "30s"})
    await register(source, "serfHealth", Check={"HTTP": "http://localhost/", "Interval": "9s"})
    await source.send("PUT", "/v1/agent/check/register", {"Name": "disk", "TTL": "1h"})
    await source.send("PUT", "/v1/agent/maintenance?enable=true")
    assert (await target.restore(await source.save()))["Skipped"] == []
    assert await local(target) == await local(source)
    await target.send("PUT", "/v1/agent/check/pass/service:web")
    assert check(target.node.replica.store) == []


async def test_services_without_a_member_to_own_them_are_reported(new_site: NewSite) -> None:
    source, target = await new_site(), await new_site(member_id=ANOTHER_ID)
    await register(source, "web", ID="web-1")
    health = Check("agent", "serfHealth", "", "passing", is_local=True)
    source.apply(Register("agent", Node("", "agent", "h"), Service("agent", "db", "db"), (health,)))
    await register(target, "web", ID="web-2")
    report = await target.restore(await source.save())
    assert skipped(report) == {"service": ["agent/db", "kvnode-0/web-1"]}
    assert list((await local(target))[0]) == ["web-2"]


async def test_an_archive_omits_the_check_of_an_unreachable_member(site: Site) -> None:
    """Consul would restore it, and the node would stay unhealthy forever."""
    unreachable = Check("kvnode-0", UNREACHABLE_CHECK, "", "critical", is_local=True)
    site.apply(Register("kvnode-0", checks=(unreachable,)))
    content = gzip.decompress(await site.save())
    assert b"serfHealth" in content
    assert UNREACHABLE_CHECK.encode() not in content


async def test_an_external_node_with_a_serf_health_check_is_restored(
    site: Site, new_site: NewSite
) -> None:
    """Release 0.2.0 let clients register a check with that name."""
    site.apply(Register("db", Node("", "db", "h"), checks=(Check("db", "serfHealth", ""),)))
    target = await new_site()
    assert (await target.restore(await site.save()))["Skipped"] == []
    assert await target.data() == await site.data()


async def test_a_session_whose_check_a_member_has_removed_ends(site: Site) -> None:
    """Otherwise nothing would ever release its locks."""
    await site.send(
        "PUT", "/v1/agent/check/register", {"Name": "c", "TTL": "1h", "Status": "passing"}
    )
    sessions = []
    for behavior in ("release", "delete"):
        body = {"Checks": ["c"], "Behavior": behavior}
        sessions.append((await site.send("PUT", "/v1/session/create", body))["ID"])
        await site.send("PUT", f"/v1/kv/{behavior}?acquire={sessions[-1]}")
    saved = await site.save()
    await site.send("PUT", "/v1/agent/check/deregister/c")
    assert skipped(await site.restore(saved)) == {"session": sorted(sessions)}
    (pair,) = await site.send("GET", "/v1/kv/?recurse")
    assert (pair["Key"], pair.get("Session")) == ("release", None)
    assert check(site.node.replica.store) == []
