"""Browser tests that the UI never shows old, erased or another user's data as current."""

import signal
from pathlib import Path

import pytest

from tests.server.api.ui.browser import Browser, Tab
from tests.server.api.ui.sites import Site
from tests.server.api.ui.with_acls import MANAGEMENT, call, nodes, sign_in, token_for
from tests.support.processes import running_cluster
from tests.support.waiting import until

__all__ = ["nodes"]

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="session")]

_IS_LAST_KNOWN = """[...document.querySelectorAll('#summaries .badge.passing:not(.role)')]
  .some((badge) => getComputedStyle(badge, '::after').content.includes('last known'))"""


async def erase(site: Site, key: str) -> None:
    async with site.nodes.session.delete(f"{site.url}/history/{site.prefix}{key}") as response:
        assert response.status == 200


async def until_gone(tab: Tab, text: str) -> None:
    await tab.until(f"!document.body.innerText.includes('{text}')")


@pytest.mark.gate
@pytest.mark.timeout(300)  # a request must time out, and the ACLs become unconfirmed
async def test_page_follows_a_hung_node_a_returning_member_and_a_long_outage(
    browser: Browser, tmp_path: Path
) -> None:
    flags = ["--acl-enabled", "--acl-default-policy=deny", f"--acl-initial-management={MANAGEMENT}"]
    flags.append("--dns-port=-1")
    async with running_cluster(tmp_path, 3, flags=flags) as cluster, browser.tab() as tab:
        cluster.session.headers["X-Consul-Token"] = MANAGEMENT
        await cluster.ready()
        serving, second, third = cluster.nodes
        site = Site(tab, cluster, "operator/")
        operator = await token_for(site, 'operator = "read"')
        await sign_in(site, MANAGEMENT, "#overview")
        await tab.wait_for_text("3 of 3 passing")
        await tab.until(f"!{_IS_LAST_KNOWN}")

        serving.signal(signal.SIGSTOP)
        try:
            await tab.wait_for_text("Out of date since")
            assert await tab.run(_IS_LAST_KNOWN)
            await until_gone(tab, "tolerates 1 failure")
        finally:
            serving.signal(signal.SIGCONT)
        await until_gone(tab, "Out of date since")

        third.kill()
        await tab.click("a[href='#usage']")
        await tab.wait_for_text("Missing members")
        assert (await tab.texts("#page-age"))[0].startswith("as of")
        third.start()
        await tab.wait_for_text("Addresses on all members")

        await tab.click(".views a[href='#overview']")
        await tab.wait_for_text("3 of 3 passing")
        second.kill()
        third.kill()
        await tab.until(f"document.querySelector('.leaderless') && {_IS_LAST_KNOWN}")

        async def are_acls_unconfirmed() -> bool:
            address, anonymous = f"{serving.url}/v1/kv/x?stale", {"X-Consul-Token": ""}
            async with cluster.session.get(address, headers=anonymous) as response:
                return response.headers.get("X-Kvnode-Error-Reason") == "acls_unconfirmed"

        await until(are_acls_unconfirmed)
        async with browser.tab() as other:
            await other.open(f"{serving.url}/ui/#cluster")
            await other.type("#token", "any text")
            await other.enter()
            await other.wait_for_text("This token cannot be verified without a leader.")
            await other.type("#token", operator["SecretID"])
            await other.enter()
            await other.wait_for_text("1 of 3")
        assert tab.problems == []


@pytest.mark.gate
async def test_refresh_removes_an_erased_value_from_every_part_of_the_page(site: Site) -> None:
    tab = site.tab
    await site.put("x", "hunter2")
    await sign_in(site, MANAGEMENT, f"#/{site.prefix}x")
    await tab.click("#in-values")
    await tab.type("#filter", "hunter")
    await tab.wait_for_text("Found in 1 value.")
    await tab.click("#past summary")
    await tab.type("#value", "safe")
    await site.save()
    await tab.until("document.querySelectorAll('#revisions li').length === 2")
    await erase(site, "x")
    await tab.click("#refresh")
    await tab.wait_for_text("Found in 0 values.")
    await until_gone(tab, "hunter2")
    await tab.click("#value")
    await tab.press("z", 90, modifiers=2)
    assert await site.typed() == "safe"
    await tab.type("#value", "typo")
    await tab.press("z", 90, modifiers=2)
    assert await site.typed() == "safe"


@pytest.mark.parametrize("is_loaded", [False, True])
async def test_value_that_another_user_erases_leaves_the_history_and_the_editor(
    site: Site, is_loaded: bool
) -> None:
    tab, name = site.tab, f"x{is_loaded}"
    for value in ("hunter2", "clean"):
        await site.put(name, value)
    await sign_in(site, MANAGEMENT, f"#/{site.prefix}{name}")
    await tab.click("#past summary")
    await tab.wait_for_text("hunter2")
    if is_loaded:
        await tab.click("#revisions li:last-child .writes")
        await tab.until("document.getElementById('value').value === 'hunter2'")
    await erase(site, name)
    if not is_loaded:  # before the next poll
        await tab.run("document.querySelector('#revisions li:last-child .writes').click()")
    await tab.wait_for_text("(erased)")
    await until_gone(tab, "hunter2")
    assert await site.typed() == "clean"


@pytest.mark.gate
async def test_refresh_renews_the_deleted_keys_and_closes_an_erased_one(site: Site) -> None:
    tab = site.tab
    await site.write({"a": "hunter2", "b": "two"})
    await site.write({"a": None})
    await sign_in(site, MANAGEMENT, f"#/{site.prefix}a")
    await tab.click("#deleted")
    await tab.wait_for_text("1 deleted key.")
    await site.write({"b": None})
    await tab.click("#refresh")
    await tab.wait_for_text("2 deleted keys.")
    assert await site.typed() == "hunter2"
    await erase(site, "a")
    await tab.click("#refresh")
    await tab.until("document.getElementById('value').value === ''")


async def test_change_of_rights_reaches_the_banner_the_buttons_and_the_open_key(site: Site) -> None:
    tab = site.tab
    await site.put("x", "hush")
    token = await token_for(site, f'key_prefix "{site.prefix}" {{ policy = "write" }}')
    (policy,) = token["Policies"]

    async def grant(prefix: str, access: str) -> None:
        rules = f'key_prefix "{prefix}" {{ policy = "{access}" }}'
        await call(site, "PUT", f"acl/policy/{policy['ID']}", policy | {"Rules": rules})

    await sign_in(site, token["SecretID"], f"#/{site.prefix}x")
    for text in ("You may write under", "New key", "hush"):
        await tab.wait_for_text(text)
    await grant(site.prefix, "read")
    await tab.wait_for_text("Read-only: your token may not change this key.")
    for text in ("You may write under", "New key"):
        await until_gone(tab, text)
    await grant("other/", "write")
    await tab.until("document.querySelector('#own-folders a')?.innerText === 'other/'")
    assert await site.typed() == ""
    assert await tab.texts("#keys a") == []


@pytest.mark.gate
async def test_dialogs_close_with_their_token_unless_they_have_edits(site: Site) -> None:
    tab = site.tab
    policy = await call(site, "PUT", "acl/policy", {"Name": f"{site.prefix[:-1]}-shown"})
    (own,) = (await token_for(site, 'acl = "write"'))["Policies"]
    edit = f"importModule('acl-editor.js').then(({{ editAcl }}) => editAcl('policy', '{policy['ID']}'))"
    await tab.open(f"{site.url}/ui/#acls")
    for script, typed, remaining in (
        ("document.getElementById('access').click()", "", []),
        (edit, "", []),
        (edit, "# edited", ["acl-box"]),
    ):
        token = await call(site, "PUT", "acl/token", {"Policies": [own]})
        await tab.type("#token", token["SecretID"])
        await tab.enter()
        await tab.until("document.getElementById('access').innerText === 'Signed in'")
        await tab.run(script)
        await tab.until("document.querySelector('dialog[open]')")
        if typed:
            await tab.type("#acl-form textarea", typed)
        await call(site, "DELETE", f"acl/token/{token['AccessorID']}")
        await site.wait_for_text("Your token has expired or was deleted.")
        shown = "[...document.querySelectorAll('dialog[open]')].map(({ id }) => id)"
        assert await tab.run(shown) == ["sign-in", *remaining]

    await tab.press("Escape", 27)
    await tab.click("#anonymous")
    assert await tab.next_dialog() == "Discard unsaved changes to this policy?"
    await tab.type("#token", MANAGEMENT)
    await tab.enter()
    await tab.click("#acl-save")
    await tab.wait_for_text("Saved the policy")
    assert (await call(site, "GET", f"acl/policy/{policy['ID']}"))["Rules"] == "# edited"
    assert tab.dialogs.empty()


async def expire_during_an_edit(site: Site) -> None:
    await site.put("x", "hush")
    token = await token_for(site, f'key_prefix "{site.prefix}" {{ policy = "write" }}')
    await sign_in(site, token["SecretID"], f"#/{site.prefix}x")
    await site.tab.type("#value", "hush, edited")
    await call(site, "DELETE", f"acl/token/{token['AccessorID']}")
    await site.wait_for_text("Your token has expired or was deleted.")


async def test_next_user_sees_nothing_of_an_expired_token(site: Site) -> None:
    tab = site.tab
    await expire_during_an_edit(site)
    await tab.click("#anonymous")
    assert "Discard unsaved changes" in await tab.next_dialog()
    assert await tab.run("document.getElementById('console').hidden")
    tab.accepts_dialogs = True
    await tab.click("#anonymous")
    await tab.wait_for_text("Permission denied")
    assert await site.typed() == ""
    assert not await tab.run("document.body.innerHTML.includes('hush')")


@pytest.mark.gate
async def test_edits_survive_signing_in_with_a_token_that_may_save_them(site: Site) -> None:
    await expire_during_an_edit(site)
    await site.tab.type("#token", MANAGEMENT)
    await site.tab.enter()
    await site.save()
    assert await site.value("x") == "hush, edited"
    assert site.tab.dialogs.empty()
