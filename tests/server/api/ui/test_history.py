"""Browser tests of a key's history: comparing revisions and erasing them."""

import pytest

from tests.server.api.ui.sites import Site

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="session")]


async def test_revisions_are_compared_side_by_side(site: Site) -> None:
    tab, same = site.tab, "same\n" * 30
    await site.put("x", "first")
    await site.put("x", f"size: <b>1</b>\nold\n{same}end")
    await site.put("x", f"size: <b>2</b>\n{same}end\nnew".replace("\n", "\r\n"), "flags=7")
    await site.open("x")
    for selector in ("#past summary", "#revisions button"):
        await tab.tab_to(selector)
        await tab.enter()
    await tab.wait_for_text(
        "The flags changed from 0 to 7. The line endings changed from LF to CRLF."
    )
    assert await tab.texts("#diff .removed") == ["1", "size: <b>1</b>", "2", "old"]
    assert await tab.texts("#diff .added") == ["1", "size: <b>2</b>", "33", "new"]
    assert await tab.texts("#diff :is(del, ins, .fold)") == ["1", "2", "15 unchanged lines"]
    await tab.tab_to("#diff-from")
    await tab.press("ArrowDown", 40)
    await tab.until("document.querySelector('#diff .removed + td').textContent === 'first'")
    await tab.run("location.hash = '#nodes'")
    await tab.until("!document.querySelector('dialog[open]')")


async def test_earlier_values_can_be_erased(site: Site) -> None:
    tab = site.tab
    for key, value in (("x", "hunter2"), ("x", "safe"), ("deleted", "hunter3")):
        await site.put(key, value)
    await site.nodes.session.delete(f"{site.url}/v1/kv/{site.prefix}deleted")
    await site.open("x")
    await tab.click("#past summary")
    await tab.wait_for_text("hunter2")
    tab.accepts_dialogs = True
    await tab.click("#purge")
    await tab.wait_for_text("(erased)")
    assert await tab.texts("#revisions code") == ["safe", "(erased)"]
    await tab.click("#revisions button")
    await tab.wait_for_text("One of these values was erased")
    await tab.press("Escape", 27)

    await site.open("deleted")
    await tab.wait_for_text("hunter3")
    await tab.click("#purge")
    await tab.until("document.getElementById('form').hidden")
    await tab.run(f"location.hash = '#/{site.prefix}deleted'")
    await tab.wait_for_text("was deleted, and its values were erased")


async def test_erasing_follows_a_move_and_names_a_copy(site: Site) -> None:
    tab, kv = site.tab, f"{site.url}/v1/kv/{site.prefix}"
    await site.put("old", "swordfish")
    for query in (f"new?move={site.prefix}old", f"spare?copy={site.prefix}new"):
        assert (await site.nodes.session.put(kv + query)).status == 200
    await site.put("new", "safe")
    await site.open("new")
    await tab.click("#past summary")
    await tab.wait_for_text("swordfish")
    tab.accepts_dialogs = True
    while not tab.dialogs.empty():
        tab.dialogs.get_nowait()
    await tab.click("#purge")
    assert "moved from or to" in await tab.dialogs.get()
    assert f"still in the current value of {site.prefix}spare." in await tab.dialogs.get()
    await tab.wait_for_text(f"Erased the earlier values of {site.prefix}new, {site.prefix}old.")


@pytest.mark.gate
async def test_erasing_states_that_the_current_value_stays(site: Site) -> None:
    tab = site.tab
    tab.accepts_dialogs = True
    for key, values, message in (
        ("restored", ("good value", "hunter4", "good value"), "stays, and equals or contains"),
        ("leaked", ("fine value", "hunter5"), "stays. If it is the secret, overwrite"),
    ):
        for value in values:
            await site.put(key, value)
        await site.open(key)
        await tab.run("document.getElementById('past').open = true")
        await tab.click("#purge")
        assert "The current value stays." in await tab.next_dialog()
        await tab.wait_for_text(f"{site.prefix}{key}. The current value {message}")
        assert tab.dialogs.empty()


@pytest.mark.gate
async def test_old_name_links_to_the_new_one_and_drops_an_erased_value(site: Site) -> None:
    tab, link = site.tab, f"#news a[href='#/{site.prefix}new/b']"
    await site.write({"old/a": "hunter6", "old/b": "hunter6"})
    await site.open("old/b")
    await site.put("new/", "", f"move={site.prefix}old/&recurse")
    await tab.until(f'document.querySelector("{link}")')
    await tab.open("about:blank")
    await site.open("old/b")
    await tab.until(f'document.querySelector("{link}")')
    assert await site.typed() == "hunter6"
    await site.put("new/b", "safe")
    await site.nodes.session.delete(f"{site.url}/history/{site.prefix}new/b")
    await tab.until("document.getElementById('value').value === ''")
    await site.open("old/b")
    await tab.click(link)
    await tab.until("document.getElementById('value').value === 'safe'")


async def test_revision_is_loaded_although_a_later_read_overtakes_it(site: Site) -> None:
    tab = site.tab
    for value in ("one", "two"):
        await site.put("x", value)
    await site.open("x")
    await tab.click("#past summary")
    await tab.until("document.querySelector('#revisions li')")
    await site.hold("path.includes('?history') && window.event?.type === 'click'")
    await tab.click("#revisions li:last-child .writes")
    await tab.until("window.go")
    await tab.run("importModule('freshness.js').then(({ renew }) => renew())")
    await tab.run("window.go()")
    await tab.until("document.getElementById('value').value === 'one'")


async def test_value_that_another_user_erased_leaves_the_diff_and_the_undo_history(
    site: Site,
) -> None:
    tab = site.tab
    await site.put("x", "hunter7")
    await site.open("x")
    await tab.click("#past summary")
    await site.put("x", "two")
    await tab.until("document.querySelectorAll('#revisions li').length === 2")
    await tab.click("#revisions button")
    await tab.wait_for_text("hunter7")
    await site.nodes.session.delete(f"{site.url}/history/{site.prefix}x")
    await site.put("x", "three")  # the value that this replaces is not erased
    await tab.until("document.getElementById('value').value === 'three'")
    await tab.run("importModule('freshness.js').then(({ renew }) => renew())")
    await tab.wait_for_text("One of these values was erased")
    await tab.press("Escape", 27)
    await tab.click("#value")
    for _ in range(2):
        await tab.press("z", 90, modifiers=2)
    assert await site.typed() == "three"


async def test_closed_diff_leaves_no_value_in_the_page(site: Site) -> None:
    for value in ("hunter8", "two"):
        await site.put("x", value)
    await site.open("x")
    await site.tab.click("#past summary")
    await site.tab.click("#revisions button")
    await site.tab.until("document.querySelector('#diff .removed')")
    await site.tab.press("Escape", 27)
    await site.tab.until("!document.getElementById('diff').textContent")


async def test_value_of_another_client_goes_when_it_is_deleted_again(site: Site) -> None:
    for value in ("one", None):
        await site.write({"x": value})
    await site.open("x")
    await site.tab.type("#value", "mine")
    await site.put("x", "hunter9")
    await site.tab.until("document.getElementById('theirs').textContent === 'hunter9'")
    await site.write({"x": None})
    await site.tab.until("!document.getElementById('theirs').textContent")
    assert await site.typed() == "mine"
