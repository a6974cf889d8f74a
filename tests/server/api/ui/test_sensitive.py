"""Browser tests of sensitive values."""

import pytest

from tests.server.api.ui.sites import Site

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="session")]

SHOWS_SECRET = "document.body.innerText.includes('tigerfish')"
SHOWS_EDITOR = "document.getElementById('value').checkVisibility()"


async def mark(site: Site, name: str) -> None:
    assert (await site.nodes.session.put(f"{site.url}/v1/sensitive/{site.prefix}{name}")).ok


async def test_value_is_masked_everywhere_until_it_is_revealed(site: Site) -> None:
    tab = site.tab
    await mark(site, "pw")
    for key, value in (("pw", "tigerfish1"), ("pw", "tigerfish2"), ("pwd", "a fish")):
        await site.put(key, value)
    await site.open("pw")
    await tab.wait_for_text("The value is sensitive")
    assert not await tab.run(SHOWS_EDITOR)
    await tab.wait_for_text("a fish")
    assert await tab.texts("#keys .preview") == ["(sensitive)", "a fish"]
    await tab.click("#in-values")
    await tab.type("#filter", "fish")
    await tab.wait_for_text("Found in 2 values")
    assert await tab.texts("#keys .preview") == ["(sensitive)", "a fish"]
    await tab.click("#past summary")
    await tab.until("document.querySelectorAll('#revisions code').length === 2")
    await tab.click("#revisions button")
    await tab.wait_for_text("The sensitive value changed.")
    assert not await tab.run(f"{SHOWS_SECRET} || document.body.innerText.includes('10 bytes')")
    await tab.press("Escape", 27)

    await tab.type("#flags", "7")
    await tab.click("#save")
    await tab.wait_for_text("Saved.")
    stored = await site.nodes.session.get(f"{site.url}/v1/kv/{site.prefix}pw?raw")
    assert await stored.text() == "tigerfish2"

    await tab.click("#reveal")
    await tab.wait_for_text("tigerfish1")
    await tab.until(SHOWS_EDITOR)


async def test_open_key_is_masked_when_a_secret_is_copied_over_it(site: Site) -> None:
    tab = site.tab
    await mark(site, "vault/")
    await site.put("vault/pw", "tigerfish")
    await site.put("plain", "harmless")
    await site.open("plain")
    await tab.until(SHOWS_EDITOR)
    copy = f"{site.url}/v1/kv/{site.prefix}plain?overwrite&copy={site.prefix}vault/pw"
    copied = await site.nodes.session.put(copy)
    await tab.wait_for_text("Another client changed this key")
    assert not await tab.run(f"{SHOWS_SECRET} || {SHOWS_EDITOR}")

    await tab.run(f"location.hash = '#changes/{site.prefix}'")
    await tab.click(f"[aria-label='Review or undo write {copied.headers['X-Kvnode-Index']}']")
    await tab.wait_for_text("The sensitive value changed.")
    assert not await tab.run(SHOWS_SECRET)
    await tab.click("#review-keys button")
    await tab.until(SHOWS_SECRET)


async def test_usage_masks_the_size_of_a_lone_sensitive_key(site: Site) -> None:
    for name in ("pw", "lone/pw"):
        await mark(site, name)
    for key in ("pw", "p", "lone/pw"):
        await site.put(key, "tigerfish")
    await site.open("p")
    await site.tab.run(f"location.hash = '#usage/{site.prefix}'")
    await site.tab.wait_for_text("Keys: 3, with")
    rows = [row for row in await site.tab.texts("tr") if site.prefix in row]
    assert sorted(("pw" in row or "lone/" in row, "(sensitive)" in row) for row in rows) == [
        (False, False),
        (True, True),
        (True, True),
    ]


async def test_key_that_is_moved_back_inherits_a_later_mark(site: Site) -> None:
    await site.write({"old/other": "plain", "old/pw": "tigerfish"})
    await site.put("new/", "", f"move={site.prefix}old/&recurse")
    await mark(site, "new/pw")
    await site.open("new/")
    await site.tab.click("#recent-writes button")
    await site.wait_for_text("This will restore 2 keys")
    assert not await site.tab.run(SHOWS_SECRET)
    await site.tab.click("#review-do")
    await site.wait_for_text("Restored 2 keys")
    marks = await (await site.nodes.session.get(f"{site.url}/v1/sensitive")).json()
    assert [name for name in marks if name.startswith(f"{site.prefix}old")] == [
        f"{site.prefix}old/pw"
    ]
