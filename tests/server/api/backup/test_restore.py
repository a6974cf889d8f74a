"""A restore at feature level 2 replaces every kind of record at one index, or none."""

import asyncio
import itertools
import threading
from typing import Any

import pytest

from kvnode.errors import DiskNearlyFull, LeadershipLost, NoLeader
from kvnode.server.api.backup import restore as restore_module
from kvnode.server.api.backup import staging
from kvnode.server.core.acl.models import Policy, put
from kvnode.server.core.store.commands.acl import AclWrite
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.commands.restore import RestoreDrop, RestoreFinish, RestorePiece
from tests.server.api.backup.sites import PATH, NewSite, Site
from tests.support.archives import archive, key, state
from tests.support.store.checks import check
from tests.support.waiting import until

HIGH = 10**9
LARGE = state([key(b"%03d" % number, bytes(200_000)) for number in range(20)])
"""Ten pieces."""


def before_finish(site: Site, command: Any) -> None:
    """Let another client's write get in just before the first ``RestoreFinish``."""
    write, commands = site.node.replica.write, [command]

    def intruding(proposed: Any, done: Any) -> None:
        if isinstance(proposed, RestoreFinish) and commands:
            site.apply(commands.pop())
        write(proposed, done)

    site.node.replica.write = intruding  # type: ignore[method-assign]


async def test_catalog_and_queries_are_rolled_back_but_acls_are_kept(site: Site) -> None:
    await site.fill("old")
    saved, data = await site.save(), await site.data()
    await site.fill("new")
    changed = {"Node": "old", "Address": "10.0.0.8", "Service": {"Service": "old", "Port": 1}}
    await site.send("PUT", "/v1/catalog/register", changed)
    acls = await site.acls()
    report = await site.restore(saved)
    assert (report["Atomic"], report["ACLs"], report["Skipped"]) == (True, "kept", [])
    assert await site.data() == data
    assert await site.acls() == acls
    assert check(site.node.replica.store) == []


async def test_a_restore_proposes_nothing_but_pieces_and_one_final_entry(
    site: Site, new_site: NewSite
) -> None:
    token = await site.fill("old")
    target = await new_site()
    assert (await target.restore(await site.save()))["ACLs"] == "restored"
    assert [type(one) for one in target.node.replica.commands] == [RestorePiece, RestoreFinish]
    assert (await target.data(), await target.acls()) == (await site.data(), await site.acls())
    assert (await target.request("GET", "/v1/kv/old", secret=token["SecretID"])).status == 200


async def test_acls_are_replaced_on_request(site: Site) -> None:
    old = await site.fill("old")
    saved, acls = await site.save(), await site.acls()
    new = await site.fill("new")
    await site.send("DELETE", f"/v1/acl/token/{old['AccessorID']}")
    assert (await site.request("GET", "/v1/kv/new", secret=new["SecretID"])).status == 200
    assert (await site.restore(saved, "&acls=replace"))["ACLs"] == "replaced"
    assert await site.acls() == acls
    assert (await site.request("GET", "/v1/kv/old", secret=old["SecretID"])).status == 200
    assert (
        await site.request("GET", "/v1/kv/new", secret=new["SecretID"])
    ).body == b"ACL not found"


async def test_replacing_acls_does_not_allow_a_second_bootstrap(
    site: Site, new_site: NewSite
) -> None:
    await site.fill("old")
    target = await new_site(acl_initial_management="")
    secret = (await target.request("PUT", "/v1/acl/bootstrap", secret="")).json["SecretID"]
    path = PATH + "?acls=replace"
    assert (await target.request("PUT", path, await site.save(), secret)).status == 200
    assert (await target.request("PUT", "/v1/acl/bootstrap", secret="")).status == 403


@pytest.mark.parametrize("query", ["acls=replace", "acls=merge", f"bump-index={1 << 41}"])
async def test_an_option_that_cannot_be_used_is_rejected(site: Site, query: str) -> None:
    """The archive has no tokens, so replacing the ACLs would lock every client out."""
    assert (await site.request("PUT", f"{PATH}?{query}", archive())).status == 400
    assert site.node.replica.commands == []


async def test_acls_that_appear_before_the_final_entry_are_kept(
    site: Site, new_site: NewSite
) -> None:
    token = await site.fill("old")
    target = await new_site()
    before_finish(target, AclWrite(0, (put(Policy("p", "own")),)))
    assert (await target.restore(await site.save()))["ACLs"] == "kept"
    assert await target.data() == await site.data()
    assert (await target.request("GET", "/v1/kv/old", secret=token["SecretID"])).status == 403


async def test_once_restores_nothing_if_a_key_is_written_at_the_last_moment(
    site: Site, new_site: NewSite
) -> None:
    await site.fill("old")
    target = await new_site()
    data, acls = await target.data(), await target.acls()
    before_finish(target, KvSet(b"late", b"1"))
    response = await target.request("PUT", PATH + "?once=a", await site.save())
    assert (response.status, response.text.endswith("nothing was restored")) == (409, True)
    await target.send("DELETE", "/v1/kv/late")
    assert (await target.data(), await target.acls()) == (data, acls)
    assert target.node.replica.store.staging() is None


@pytest.mark.parametrize("step", range(5))
async def test_a_cancelled_restore_leaves_the_old_state_or_the_new_one(
    site: Site, new_site: NewSite, step: int, short_linger: None
) -> None:
    """The client hangs up while the restore waits for its first, second, … request to the replica."""
    await site.fill("old")
    saved, target = await site.save(), await new_site()
    states = [(await one.data(), await one.acls()) for one in (target, site)]
    replica, calls, reached = target.node.replica, itertools.count(), asyncio.Event()

    def holding(request: Any) -> Any:
        def call(*arguments: Any) -> None:
            has_begun = replica.commands or isinstance(arguments[0], RestorePiece)
            if has_begun and next(calls) == step:
                replica.held = []
                reached.set()
            request(*arguments)

        return call

    for name in ("write", "read", "await_restore_prepared"):
        setattr(replica, name, holding(getattr(replica, name)))
    restoring = asyncio.create_task(target.request("PUT", PATH, saved))
    await reached.wait()
    restoring.cancel()
    await target.node.wire.close()
    await until(lambda: isinstance(replica.commands[-1], RestoreDrop))
    replica.release()
    is_finished = any(isinstance(one, RestoreFinish) for one in replica.commands)
    assert is_finished == (step == 4)
    assert (await target.data(), await target.acls()) == states[is_finished]


async def test_every_index_continues_above_the_archive(site: Site) -> None:
    await site.fill("old")
    await site.restore(archive(state([key(b"a")], {b"LastIndex": HIGH})))
    paths = (
        "kv/a kv/none kv/?keys session/list catalog/nodes catalog/services catalog/service/old "
        "catalog/service/consul health/service/consul health/checks/none health/state/any query "
        "acl/tokens"
    )
    for path in paths.split():
        join = "&" if "?" in path else "?"
        response = await site.request("GET", f"/v1/{path}{join}index={HIGH}&wait=10m")
        assert response.index == HIGH + 1, path
    await site.send("PUT", "/v1/kv/a?cas=11", "changed")
    (pair,) = await site.send("GET", "/v1/kv/a")
    assert (pair["CreateIndex"], pair["ModifyIndex"]) == (11, HIGH + 2)
    assert (await site.request("GET", PATH)).index == HIGH + 2


async def test_the_index_never_falls_and_can_be_bumped(site: Site) -> None:
    first = await site.restore(archive(state([key(b"a", ModifyIndex=HIGH)])), "&bump-index=500")
    assert first["Index"] == HIGH + 501
    assert (await site.restore(archive()))["Index"] > first["Index"]


async def test_small_volume_gets_one_piece_at_a_time_and_a_space_check_for_each(site: Site) -> None:
    """Otherwise the pieces in flight would exceed the reserve, and a follower would run out of space."""
    replica, steps = site.node.replica, []
    replica.reserve_bytes = 8 << 20
    write, check = replica.write, replica.await_restore_prepared

    def writing(command: Any, done: Any) -> None:
        steps.append("propose")
        write(command, lambda *outcome: (steps.append("confirm"), done(*outcome)))

    replica.write = writing  # type: ignore[method-assign]
    replica.await_restore_prepared = lambda *given: (steps.append("check"), check(*given))  # type: ignore[method-assign]
    await site.restore(archive(LARGE))
    assert steps[:12] == ["propose", "confirm", "check"] * 4


async def test_pieces_are_proposed_without_waiting_for_earlier_ones(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(staging, "WINDOW_BYTES", 2_000_000)
    write, unconfirmed, most = site.node.replica.write, [], 0

    def delayed(command: Any, done: Any) -> None:
        nonlocal most
        unconfirmed.append((command, done))
        most = max(most, len(unconfirmed))
        if len(unconfirmed) == 5 or getattr(command, "number", 9) >= 5:
            while unconfirmed:
                write(*unconfirmed.pop(0))

    site.node.replica.write = delayed  # type: ignore[method-assign]
    await site.restore(archive(LARGE))
    assert (most, site.node.replica.store.count()) == (5, 20)


async def test_pieces_after_a_lost_one_are_proposed_again(site: Site) -> None:
    write, lost = site.node.replica.write, {0, 4}

    def losing(command: Any, done: Any) -> None:
        if isinstance(command, RestorePiece) and command.number in lost:
            lost.remove(command.number)
            done(None, NoLeader("No cluster leader"))
        else:
            write(command, done)

    site.node.replica.write = losing  # type: ignore[method-assign]
    await site.restore(archive(LARGE))
    assert site.node.replica.store.count() == 20


async def test_an_unconfirmed_final_entry_is_reported_as_unknown(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also when the last attempt certainly had no effect."""
    monkeypatch.setattr(staging, "RETRY_S", 0.0)
    write = site.node.replica.write
    errors = [DiskNearlyFull("the volume is full"), LeadershipLost("leadership lost")]

    def failing(command: Any, done: Any) -> None:
        if isinstance(command, RestoreFinish):
            done(None, errors.pop())
        else:
            write(command, done)

    site.node.replica.write = failing  # type: ignore[method-assign]
    response = await site.request("PUT", PATH, archive())
    assert (response.status, "unknown" in response.text) == (500, True)


async def test_large_tables_are_not_read_on_the_event_loop(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    threads: dict[str, threading.Thread] = {}
    names = (
        "select_catalog",
        "has_rules",
        "encode_record",
        "rows_to_write",
        "report_ended_sessions",
    )

    def noting(name: str, real: Any) -> Any:
        def call(*arguments: Any, **options: Any) -> Any:
            threads[name] = threading.current_thread()
            return real(*arguments, **options)

        return call

    for name in names:
        monkeypatch.setattr(restore_module, name, noting(name, getattr(restore_module, name)))
    await site.fill("old")
    await site.restore(await site.save())
    assert set(threads) == set(names)
    assert threading.current_thread() not in threads.values()
