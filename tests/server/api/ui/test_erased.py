"""Browser tests that a value which another user has erased leaves the views without a refresh."""

from pathlib import Path

import pytest

from tests.server.api.ui.sites import Site, delete, review
from tests.support.processes import running_cluster

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="session")]


async def erase(site: Site, key: str) -> None:
    """Replace and erase a value, and wait until the page has no trace of it, not even a hidden one."""
    assert await site.tab.run("document.body.textContent.includes('hunter')")
    await site.put(key, "safe")
    await delete(site, key, "history")
    await site.tab.until("!document.body.textContent.includes('hunter')")


@pytest.mark.parametrize(
    ("before", "after", "later"),
    [("hunter", "new", None), (None, "hunter", None), (None, "", "hunter")],
)
async def test_review_drops_an_erased_value_and_keeps_the_rest(
    site: Site, before: str | None, after: str, later: str | None
) -> None:
    await site.write({"a": None})
    await site.write({"a": before, "b": "innocent"})
    index = await site.write({"a": after, "b": "wrong"})
    await site.write({"b": "later"} | ({"a": later} if later else {}))
    await review(site, index)
    await site.tab.click("[value=keep]")
    await erase(site, "a")
    assert "innocent" in await site.tab.texts("#review-keys .removed")
    assert "later" in await site.tab.texts("#review-keys .added")
    assert await site.tab.run("document.querySelector('[value=keep]').checked")


async def test_poll_of_a_review_does_not_accept_a_concurrent_change(site: Site) -> None:
    await site.write({"a": "hunter", "b": "old"})
    await review(site, await site.write({"a": "wrong", "b": "wrong"}))
    await site.wait_for_text("This will restore 2 keys.")
    await site.put("b", "later")
    await erase(site, "a")
    await site.tab.click("#review-accept-split")
    await site.wait_for_text("This will restore 1 key.")
    await site.tab.click("#review-do")
    await site.wait_for_text("Nothing was written.")
    assert await site.values("a b") == ["safe", "later"]


async def test_closed_review_leaves_no_value_in_the_page(site: Site) -> None:
    await review(site, await site.write({"a": "hunter"}))
    await site.wait_for_text("hunter")
    await site.tab.click("#review-close")
    await site.tab.until("!document.body.textContent.includes('hunter')")


async def test_search_drops_an_erased_value_and_keeps_the_rest(site: Site) -> None:
    tab = site.tab
    await site.write({"sub/a": "pass=hunter", "sub/b": "pass=innocent"})
    await site.open("sub/b")
    await tab.type("#value", "typed")
    await tab.click("#in-values")
    await tab.type("#filter", "pass=")
    await site.wait_for_text("Found in 2 values.")
    await erase(site, "sub/a")
    assert await tab.texts("#keys .preview") == ["(changed since the search)", "pass=innocent"]
    assert await tab.run("document.getElementById('filter').value") == "pass="
    assert await site.typed() == "typed"


async def test_search_drops_an_erased_value_although_previews_are_blocked(
    site: Site, tmp_path: Path
) -> None:
    tab, flags = site.tab, ["--http-block-endpoints=/v1/kv/other"]
    async with running_cluster(tmp_path, 1, flags=flags) as site.nodes:
        await site.nodes.ready()
        await site.write({"a": "pass=hunter", "b": "pass=innocent"})
        await site.open()
        await tab.click("#in-values")
        await tab.type("#filter", "pass=")
        await site.wait_for_text("Found in 2 values.")
        await erase(site, "a")
        await site.wait_for_text("Found in 1 value.")
        assert await tab.texts("#keys .preview") == ["pass=innocent"]
        assert await tab.texts("#outdated") == []
        await tab.open("about:blank")


async def test_preview_that_is_out_of_view_drops_an_erased_value(site: Site) -> None:
    await site.write({"00": "hunter"} | {f"{number:02}": "plain" for number in range(1, 60)})
    await site.tab.set_viewport(1280, 500)
    await site.open()
    await site.wait_for_text("hunter")
    await site.tab.run("document.querySelector('#keys li:last-child').scrollIntoView()")
    await erase(site, "00")
    await site.tab.until(
        "document.querySelector('#keys li:last-child').innerText.includes('plain')"
    )


async def test_review_is_reread_only_after_a_write_such_as_a_purge(site: Site) -> None:
    await site.write({"a": "hunter"})
    await review(site, await site.write({"a": "safe"}))
    await site.wait_for_text("This will restore 1 key.")
    renew = "importModule('freshness.js').then(({ renew }) => renew())"
    await site.tab.run(renew)
    await site.hold("path.includes('write=')")
    await site.tab.run(renew)
    assert not await site.tab.run("Boolean(window.go)")
    await delete(site, "a", "history")
    await site.tab.until("window.go")
    await site.tab.run("window.go()")
    await site.tab.until("!document.body.textContent.includes('hunter')")
