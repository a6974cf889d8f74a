"""Browser tests of recent changes and Undo."""

from pathlib import Path
from urllib.parse import quote

import pytest

from kvnode.client.locks import LOCK_FLAGS, SEMAPHORE_FLAGS
from tests.server.api.ui.sites import Site, delete, review
from tests.support.processes import running_cluster
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="session")]


async def test_write_is_shown_as_text_and_undone_with_flags_and_ttls(site: Site) -> None:
    tab, markup = site.tab, "<img src=x>"
    await site.put("a", markup, "ttl=1h&flags=18446744073709551615")
    await site.put("b", "two")
    index = await site.write({"a": "wrong", "b": None, markup: "new"})
    await tab.set_viewport(320)
    await review(site, index)
    await site.wait_for_text("The history has every change here since")
    await site.wait_for_text("This will restore 2 keys and delete 1 key")
    await site.wait_for_text("The TTL changed from 1h0m0s to none.")
    assert markup in await tab.texts("#review-keys .removed")
    assert await tab.run("document.querySelector('main img, dialog[open] img')") is None
    assert await tab.run("document.documentElement.scrollWidth <= 320")
    await tab.click("#review-do")
    await site.wait_for_text("Restored 2 keys and deleted 1 key.")
    assert await site.values(f"a b {quote(markup)}") == [markup, "two", None]
    entry = await site.entry("a")
    assert entry is not None
    assert (entry["Flags"], entry["TTL"]) == (2**64 - 1, "1h0m0s")


@pytest.mark.gate
@pytest.mark.parametrize(("choice", "expected"), [("keep", "later"), ("overwrite", "old")])
async def test_conflict_needs_a_choice(site: Site, choice: str, expected: str) -> None:
    await site.write({"a": "old", "b": "old"})
    await review(site, await site.write({"a": "wrong", "b": "wrong"}))
    await site.wait_for_text("This will restore 2 keys.")
    await site.put("a", "later")
    await site.tab.click("#review-do")
    await site.wait_for_text("Nothing was written.")
    await site.wait_for_text("1 key changed again")
    assert await site.tab.run("document.getElementById('review-do').disabled")
    assert await site.values("a b") == ["later", "wrong"]
    await site.tab.click(f"[value={choice}]")
    await site.tab.click("#review-do")
    await site.wait_for_text("Restored")
    assert await site.values("a b") == [expected, "old"]


@pytest.mark.gate
async def test_open_key_of_a_review_stays_open_when_more_are_shown(site: Site) -> None:
    await review(site, await site.write({f"{number:02}": f"v{number}" for number in range(51)}))
    await site.tab.click("#review-keys details:nth-child(2) summary")
    await site.tab.click("[aria-label='Show more (1 hidden)']")
    await site.tab.until("document.querySelectorAll('#review-keys details').length === 51")
    assert await site.tab.texts("#review-keys .added") == ["1", "v1"]


async def test_change_just_before_the_write_is_not_overwritten(site: Site) -> None:
    await review(site, await site.write({"a": "wrong", "b": "wrong"}))
    await site.hold("method === 'PUT'")
    await site.tab.click("#review-do")
    await site.tab.until("window.go")
    await site.put("a", "later")
    await site.tab.run("window.go()")
    await site.wait_for_text("Nothing changed.")
    assert await site.values("a b") == ["later", "wrong"]


@pytest.mark.gate
async def test_locks_and_erased_values_are_skipped_and_named(site: Site) -> None:
    await site.put("lock", "old", f"flags={LOCK_FLAGS}")
    await site.put("semaphore", "old", f"flags={SEMAPHORE_FLAGS}")
    await site.write({"plain": "old", "secret": "old"})
    index = await site.write(
        {"held": "new", "lock": None, "semaphore": None, "plain": None, "secret": None}
    )
    async with site.nodes.session.put(f"{site.url}/v1/session/create") as response:
        session = (await response.json())["ID"]
    await site.put("held", "new", f"acquire={session}")
    await review(site, index)
    await site.wait_for_text("This will restore 2 keys.")
    await delete(site, "secret", "history")  # the browser already has its value
    await site.tab.click("#review-do")
    await site.wait_for_text("Restored 1 key.")
    (skipped,) = await site.tab.texts("#review-skipped-keys")
    assert skipped.replace(site.prefix, "").splitlines() == [
        "held: a session holds it",
        "lock: it belongs to a lock or semaphore",
        "secret: its value was erased",
        "semaphore: it belongs to a lock or semaphore",
    ]
    assert await site.values("held lock semaphore plain secret") == [
        "new",
        None,
        None,
        "old",
        None,
    ]
    await site.nodes.session.put(f"{site.url}/v1/session/destroy/{session}")


async def test_move_is_undone_whole_from_the_list_next_to_its_target(site: Site) -> None:
    await site.put("old/x", "one")
    await site.put("new/", "", f"move={site.prefix}old/&recurse")
    await site.open("new/")
    await site.tab.click("#recent-writes button")
    await site.tab.click("#review-do")
    await site.wait_for_text("Restored 1 key and deleted 1 key.")
    assert await site.values("old/x new/x") == ["one", None]


@pytest.mark.gate
async def test_stopped_undo_of_a_move_loses_no_value(site: Site) -> None:
    await site.write({"old/a": "one", "old/b": "two"})
    await site.put("new/", "", f"move={site.prefix}old/&recurse")
    await site.open("new/")
    await site.tab.run("""{
      const send = window.fetch;
      window.fetch = async (path, options) => path === "../batch" && options.method === "GET"
        ? Response.json({ Keys: 2, Bytes: 10000 }) : send(path, options);
    }""")
    await site.hold("method === 'PUT'")
    await site.tab.click("#recent-writes button")
    await site.tab.click("#review-do")
    await site.tab.until("window.go")
    await site.tab.run("location.hash = '#nodes'")  # the dialog must stay, to report the effect
    await site.tab.until("document.title.startsWith('Nodes')")
    await site.tab.click("#review-close")
    await site.tab.run("window.go()")
    await site.wait_for_text("Stopped with 2 keys left.")
    assert await site.values("old/a old/b new/a new/b") == ["one", "two", "one", "two"]
    await site.tab.click("#review-do")
    await site.wait_for_text("Deleted 2 keys.")


async def test_half_of_a_move_needs_consent_even_if_it_arises_during_the_review(site: Site) -> None:
    await site.put("old", "one")
    await site.put("new", "", f"move={site.prefix}old")
    await review(site, (await site.entry("new"))["ModifyIndex"])
    await site.wait_for_text("This will restore 1 key and delete 1 key.")
    await delete(site, "old", "history")
    await site.tab.click("#review-do")
    await site.wait_for_text("only one half of a move")
    assert await site.tab.run("document.getElementById('review-do').disabled")
    assert await site.value("new") == "one"
    await site.tab.click("#review-accept-split")
    await site.tab.click("#review-do")
    await site.wait_for_text("Deleted 1 key.")


@pytest.mark.gate
async def test_expired_key_is_revived_only_on_request(site: Site) -> None:
    async def has_expired() -> bool:
        return await site.entry("a") is None

    await site.put("a", "one", "ttl=100ms")
    await until(has_expired)
    await site.tab.open(f"{site.url}/ui/#changes/{site.prefix}?kind=expire")
    await site.tab.click("td button")
    await site.wait_for_text("There is nothing to write.")
    await site.tab.click("#review-revive")
    await site.tab.click("#review-do")
    await site.wait_for_text("Restored 1 key.")


async def finish_jobs(site: Site) -> None:
    for number in range(12):
        await site.put(f"jobs/{number}", "to do")
        await delete(site, f"jobs/{number}")


async def test_changes_are_folded_and_filtered(site: Site) -> None:
    tab = site.tab
    await site.put("a", "one")
    await delete(site, "a")
    await finish_jobs(site)
    await tab.call("Emulation.setTimezoneOverride", timezoneId="Asia/Tokyo")
    await tab.open(f"{site.url}/ui/#changes/{site.prefix}")
    rows = "document.querySelectorAll('#page-body tbody tr:not(.group)').length"
    await tab.until(f"{rows} === 4")
    await tab.tab_to("#changes-kind")
    await tab.press("ArrowDown", 40)
    await tab.until(f"{rows} === 2")
    assert await tab.texts("td .tags") == ["deleted", "deleted \N{MULTIPLICATION SIGN} 12"]
    await tab.click("td.buttons a")
    await tab.until(f"{rows} === 24")
    await tab.type("#changes-author", "nobody")
    await tab.enter()
    await site.wait_for_text("No changes match these filters.")
    await tab.open(f"{site.url}/ui/#changes/{site.prefix}?until=2020-01-01T00:00:00Z")
    await tab.until("document.getElementById('changes-until').value === '2020-01-01T09:00'")
    await site.wait_for_text("No changes match these filters.")
    await tab.click("#changes-apply")
    assert (await tab.run("location.hash")).endswith(quote("2020-01-01T00:00:00.000Z"))
    await tab.open("about:blank")


@pytest.mark.gate
async def test_edits_come_before_locks_and_queues_unless_folding_is_off(site: Site) -> None:
    async with site.nodes.session.put(f"{site.url}/v1/session/create") as response:
        session = (await response.json())["ID"]
    await site.put("price", "1")
    await finish_jobs(site)
    await site.put("banner", "1")
    await site.put("pool/.lock", "{}")
    await site.put("leader", "", f"acquire={session}")

    async def names(count: int) -> list[str]:
        await site.tab.until(f"document.querySelectorAll('#page-body td.name').length === {count}")
        return [name.removeprefix(site.prefix) for name in await site.tab.texts("td.name")]

    await site.tab.open(f"{site.url}/ui/#changes/{site.prefix}")
    assert await names(6) == ["banner", "price", "leader", "pool/.lock", "jobs/…", "jobs/…"]
    await site.tab.click("#changes-fold")
    assert (await names(28))[:4] == ["leader", "pool/.lock", "banner", "jobs/11"]
    await site.nodes.session.put(f"{site.url}/v1/session/destroy/{session}")


async def test_queue_does_not_displace_edits_from_the_list_next_to_the_keys(site: Site) -> None:
    names = "[...document.querySelectorAll('#recent-writes code')].map(e => e.textContent).join()"
    await site.put("price", "1")
    await finish_jobs(site)
    await site.open("")
    await site.tab.until(f"{names} === 'price,jobs/…,jobs/…'")
    await site.put("banner", "1")
    await finish_jobs(site)
    await site.tab.until(f"{names} === 'banner,price,jobs/…,jobs/…'")


@pytest.mark.gate
async def test_only_the_chosen_delete_is_undone(site: Site) -> None:
    tab = site.tab
    await site.write({"earlier": "old", "db/a1": "old", "db/a2": "old", "later": "old", "b": "old"})
    for path in ("earlier", "db/?recurse", "later"):
        await delete(site, path)
    await finish_jobs(site)
    await site.open()
    await tab.click("#deleted")
    await site.wait_for_text("4 deleted keys. The keys of repetitive deletes are not listed.")
    assert await tab.texts("#deletes code") == ["later", "db/", "earlier", "jobs/…"]
    await tab.type("#filter", "A2")
    await site.wait_for_text("1 of 4 deleted keys match.")
    assert await tab.texts("#keys .name") == ["db/a2"]
    await tab.click("#deletes button")
    await tab.click("#review-do")
    await site.wait_for_text("Restored 2 keys.")
    assert await site.values("earlier db/a1 db/a2 later jobs/0") == [None, "old", "old", None, None]


async def test_delete_that_the_history_will_not_keep_is_announced(
    site: Site, tmp_path: Path
) -> None:
    async with running_cluster(tmp_path, 1, flags=["--history-entries-max=0"]) as nodes:
        await nodes.ready()
        site.nodes = nodes
        await site.put("a/x", "one", "flags=7")
        await site.open("a/")
        await site.wait_for_text("The history is off")
        await site.tab.click("#folder-delete")
        await site.wait_for_text("It cannot be undone after you close this page.")
        await site.tab.click("#folder-do")
        await site.tab.click("#undo-do")
        await site.wait_for_text("Restored 1 key")
        assert await site.value("a/x") == "one"
        await site.tab.open("about:blank")


@pytest.mark.gate
async def test_values_are_searched(site: Site) -> None:
    await site.write({"a/b": "port=1\nhost=<b>DB.1</b>", "c": "dbx1", "db.1": "-"})
    await site.open()
    await site.tab.click("#in-values")
    await site.tab.type("#filter", "db.1")
    await site.wait_for_text("Found in 1 value.")
    assert await site.tab.texts("#keys a > *") == ["a/b", "host=<b>DB.1</b>", "line 2"]
    assert await site.tab.texts("#keys mark, #folder-delete") == ["DB.1"]


async def test_search_results_follow_a_save_and_a_delete(site: Site) -> None:
    tab = site.tab
    await site.write({"a/x": "needle one", "b/x": "needle two"})
    await site.open()
    await tab.click("#in-values")
    await tab.type("#filter", "needle")
    await tab.click("#keys a[href$='a/x']")
    await tab.until("document.getElementById('value').value === 'needle one'")
    for value in ("hay", "more hay"):
        await tab.type("#value", value)
        await site.save()
        await site.wait_for_text("Found in 1 value.")
    await tab.click("#keys a[href$='b/x']")
    await tab.until("document.getElementById('value').value === 'needle two'")
    tab.accepts_dialogs = True
    await tab.click("#delete")
    await site.wait_for_text("Found in 0 values.")


@pytest.mark.gate
async def test_filter_of_changes_states_its_reach_and_outlasts_errors(site: Site) -> None:
    tab = site.tab
    for name in ("first", *range(100)):
        await site.put(f"{name}", "")
    await tab.open(f"{site.url}/ui/#changes/{site.prefix}?fold=false")
    await site.wait_for_text("Show older")
    await tab.type("#changes-author", "half typed")
    await tab.type("#page-filter", "/first")
    await site.wait_for_text("searches only the names listed in 100 changes")
    await tab.run("importModule('freshness.js').then(({ renew }) => renew())")
    assert await tab.run("document.getElementById('changes-author').value") == "half typed"
    await tab.click("[aria-label='Show older']")
    await site.wait_for_text(f"{site.prefix}first")
    assert await tab.texts("#page-body .callout") == []
    for prefix, text in (("a//b", "Invalid key"), (f"{site.prefix}fir", f"{site.prefix}first")):
        await tab.type("#page-filter", prefix)
        await tab.enter()
        await site.wait_for_text(text)


@pytest.mark.parametrize(
    ("key", "stored", "typed", "is_asked"),
    [
        ("a", '{"a": 1}', "a: 1", True),
        ("a.yaml", "a: 1", "a: b: c", True),
        ("b.json", "{,}", "{,,}", False),
        ("c", "plain", "{,}", False),
    ],
)
async def test_only_breaking_a_valid_value_needs_a_confirmation(
    site: Site, key: str, stored: str, typed: str, is_asked: bool
) -> None:
    await site.put(key, stored)
    await site.open(key)
    await site.tab.paste("#value", typed)
    if is_asked:
        await site.tab.click("#save")
        assert "but the new one is not" in await site.tab.next_dialog()
        await site.wait_for_text("Not saved.")
        assert await site.value(key) == stored
        site.tab.accepts_dialogs = True
    await site.save()
    assert await site.value(key) == typed


@pytest.mark.soak
async def test_restore_of_fifty_thousand_keys_can_be_stopped_and_continued(
    site: Site, tmp_path: Path
) -> None:
    tab = site.tab
    async with running_cluster(tmp_path, 1) as site.nodes:
        await site.nodes.ready()
        for first in range(0, 50_000, 125):
            await site.write({f"a/{number}": f"{number}" for number in range(first, first + 125)})
        await site.open("a/")
        await tab.click("#folder-delete")
        await site.wait_for_text("You can undo this")
        await tab.click("#folder-do")
        await site.wait_for_text("Deleted 50,000 keys")
        await tab.until(f"location.hash === '#/{site.prefix}'")
        await tab.click("#deleted")
        await site.wait_for_text("50,000 deleted keys.")
        await tab.click("#deletes button")
        await site.hold("method === 'PUT'")
        await tab.click("#review-do")
        await site.wait_for_text("Written 0 of 50,000 keys")
        await tab.click("#review-close")
        await tab.run("window.go()")
        await site.wait_for_text("keys left.")
        await tab.click("#review-do")
        await tab.until("document.getElementById('review-do').hidden")
        address = f"{site.url}/v1/kv/{site.prefix}?keys&count"
        async with site.nodes.session.get(address) as response:
            assert await response.json() == 50_000
        assert await site.values("a/0 a/49999") == ["0", "49999"]
        await tab.open("about:blank")


@pytest.mark.gate
async def test_administrative_changes_are_listed_with_their_differences(site: Site) -> None:
    tab, quota = site.tab, f"{site.url}/quotas/{site.prefix}<i>/"
    for keys in (5, 7):
        async with site.nodes.session.put(f"{quota}?keys={keys}") as response:
            assert response.ok
    await tab.set_viewport(900)
    await tab.open(f"{site.url}/ui/#changes")
    await tab.click("#page-actions a")
    await site.wait_for_text("update quota")
    assert await tab.run("document.getElementById('changes-filters').hidden")
    assert (await tab.texts(".admin-changes code"))[0] == f"{site.prefix}<i>/"
    await tab.click(".admin-changes summary")
    await site.wait_for_text("KeysMax: 7")
    assert "KeysMax: 5" in await tab.texts(".admin-changes .removed")
    await tab.click(".admin-groups a[href$=Logins]")
    await site.wait_for_text("No changes were found.")
    async with site.nodes.session.delete(quota) as response:
        assert response.ok
