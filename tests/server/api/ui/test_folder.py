"""Browser tests of folder operations and key search."""

import asyncio
import json

import pytest

from tests.server.api.ui.sites import Site

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="session")]


async def names(site: Site) -> list[str]:
    address = f"{site.url}/v1/kv/{site.prefix}?keys"
    async with site.nodes.session.get(address) as response:
        found = await response.json() if response.status == 200 else []
    return [name.removeprefix(site.prefix) for name in found]


async def test_ten_thousand_keys_can_be_listed_filtered_and_searched(site: Site) -> None:

    async def write(first: int) -> None:
        operations = [
            {"KV": {"Verb": "set", "Key": f"{site.prefix}k{number:05}", "Value": ""}}
            for number in range(first, first + 50)
        ]
        address = f"{site.url}/v1/txn"
        async with site.nodes.session.put(address, json=operations) as response:
            assert response.status == 200, await response.text()

    for first in range(0, 10_000, 500):
        await asyncio.gather(*(write(first + more) for more in range(0, 500, 50)))
    await site.put("deep/er/k07777", "found")
    await site.open()
    await site.wait_for_text("Show more (9,501 hidden)")
    await site.tab.type("#filter", "k09999")
    await site.tab.until("document.querySelectorAll('#keys a').length === 1")
    await site.tab.click("#deep")
    await site.tab.type("#filter", "7777")
    await site.wait_for_text("2 of 10,001 keys match.")
    await site.tab.click("#keys a[href$='er/k07777']")
    await site.tab.until("document.getElementById('value').value === 'found'")
    assert (
        await site.tab.run("document.querySelectorAll('#keys a').length") == 2
    )  # the results stay listed


async def test_list_shows_previews_without_downloading_values(site: Site) -> None:
    await site.put("binary", b"\xff\x00")
    await site.put("large", "a" + "ü" * 200_000)
    await site.put("small", "<b>one</b>\n two")
    await site.open()
    await site.wait_for_text("390.6 KiB")
    assert await site.tab.texts(".preview") == ["(binary)", f"a{'ü' * 59}…", "<b>one</b> two"]
    await site.tab.until("document.querySelector('#keys time')?.innerText === 'just now'")
    # The loader fetches the UI's own files too, and the editor is larger than the limit.
    fetched = """performance.getEntriesByType('resource').filter(({ initiatorType, name }) =>
      initiatorType === 'fetch' && !name.startsWith(new URL('.', document.querySelector('script').src)))"""
    assert await site.tab.run(f"{fetched}.some(({{ name }}) => name.includes('api/previews'))")
    assert await site.tab.run(f"{fetched}.every((each) => each.decodedBodySize < 200_000)")
    await site.put("small", "changed")
    await site.wait_for_text("changed")
    await site.tab.click("#values")
    assert await site.tab.texts(".preview") in ([], [""] * 3)
    await site.tab.click("#values")


async def test_folder_delete_can_be_undone(site: Site) -> None:
    await site.put("a/x", b"\xff\x00", "ttl=1h&flags=18446744073709551615")
    await site.put("a/y/z", "two")
    await site.put("b", "stays")
    before = await site.entry("a/x")
    await site.open("a/")
    await site.tab.click("#folder-delete")
    await site.wait_for_text("2 keys under")
    await site.wait_for_text("You can undo this under Changes")
    assert await names(site) == ["a/x", "a/y/z", "b"]
    await site.tab.click("#folder-do")
    await site.wait_for_text("Deleted 2 keys")
    assert await names(site) == ["b"]
    await site.tab.click("#undo-do")
    await site.wait_for_text("Restored 2 keys")
    assert await names(site) == ["a/x", "a/y/z", "b"]
    after = await site.entry("a/x")
    assert before is not None
    assert after is not None
    assert all(before[name] == after[name] for name in ("Value", "Flags", "TTL"))


async def test_cancelled_folder_delete_deletes_nothing(site: Site) -> None:
    """The user cancels while the UI is reading the keys for Undo."""
    await site.put("a/x", "one")
    await site.open("a/")
    await site.tab.click("#folder-delete")
    await site.hold("path.includes('recurse')")
    await site.tab.click("#folder-do")
    await site.tab.until("window.go")
    await site.tab.click("#folder-close")
    await site.tab.run("window.go()")
    await site.tab.until("!document.getElementById('folder-do').disabled")
    assert await names(site) == ["a/x"]


async def test_delete_needs_another_confirmation_if_the_folder_has_grown(site: Site) -> None:
    await site.put("a/x", "one")
    await site.open("a/")
    await site.tab.click("#folder-delete")
    await site.wait_for_text("1 key under")
    await site.put("a/y", "two")
    await site.tab.click("#folder-do")
    assert "The folder now contains 2 keys." in await site.tab.next_dialog()
    assert await names(site) == ["a/x", "a/y"]


async def test_delete_can_be_undone_after_a_lost_response(site: Site) -> None:
    await site.put("a/x", "one")
    await site.open("a/")
    await site.tab.run("""(() => {
      const send = window.fetch;
      window.fetch = async (path, options) => {
        const response = await send(path, options);
        if (options.method === 'DELETE') throw new TypeError('lost');
        return response;
      };
    })()""")
    await site.tab.click("#folder-delete")
    await site.tab.click("#folder-do")
    await site.wait_for_text("may or may not have been deleted")
    assert await names(site) == []
    await site.tab.click("#folder-close")
    await site.tab.click("#undo-do")
    await site.wait_for_text("Restored 1 key")
    assert await site.value("a/x") == "one"


async def test_folder_can_be_copied_moved_and_exported(site: Site) -> None:
    await site.put("a/x", "one", "flags=18446744073709551615")
    await site.put("a/y", "zwei ü", "ttl=1h")
    await site.put("b/x", "other")
    await site.open("a/")
    await site.tab.click("#folder-copy")
    await site.wait_for_text("Copy 2 keys")
    await site.tab.type("#target", f"{site.prefix}b/")
    await site.tab.click("#folder-do")
    await site.wait_for_text('exists; select "Overwrite existing keys"')
    assert await site.value("b/x") == "other"
    await site.tab.click("#overwrite")
    await site.tab.click("#folder-do")
    await site.wait_for_text("Copied 2 keys")
    assert await names(site) == ["a/x", "a/y", "b/x", "b/y"]

    await site.tab.until(f"location.hash === '#/{site.prefix}b/'")
    await site.tab.click("#folder-move")
    await site.tab.type("#target", f"{site.prefix}c")
    await site.tab.click("#folder-do")
    await site.wait_for_text("Moved 2 keys")
    assert await names(site) == ["a/x", "a/y", "c/x", "c/y"]

    await site.tab.until(f"location.hash === '#/{site.prefix}c/'")
    await site.tab.run("""(() => {
      const make = URL.createObjectURL;
      URL.createObjectURL = (blob) => { window.saved = blob.text(); return make(blob); };
    })()""")
    await site.put("c/.last-run", "a marker", "ttl=1h")
    await site.tab.click("#export")
    await site.wait_for_text("Exported 2 keys.")
    assert json.loads(await site.tab.run("window.saved")) == [
        {"key": f"{site.prefix}c/x", "flags": 2**64 - 1, "value": "b25l"},
        {"key": f"{site.prefix}c/y", "flags": 0, "value": "endlaSDDvA==", "ttl": "1h0m0s"},
    ]


async def test_deleted_keys_are_listed_and_can_be_restored(site: Site) -> None:
    for key in ("a/x", "b", "again"):
        await site.put(key, key)
        await site.nodes.session.delete(f"{site.url}/v1/kv/{site.prefix}{key}")
    await site.put("again", "new")
    await site.open()
    await site.tab.click("#deleted")
    await site.wait_for_text("2 deleted keys.")
    listed = "[...document.querySelectorAll('#keys .name')].map((link) => link.textContent)"
    assert await site.tab.run(listed) == ["b", "a/x"]
    await site.tab.click("#keys a[href$='a/x']")
    await site.wait_for_text("This key was deleted")
    await site.save()
    await site.tab.click("#keys a[href$='/b']")
    await site.tab.until("document.getElementById('value').value === 'b'")
    await site.save()
    assert await names(site) == ["a/x", "again", "b"]
    await site.tab.click("#deleted")
    await site.tab.until(f"{listed}.includes('a/')")


async def test_move_stops_only_at_a_live_run_marker(site: Site) -> None:
    await site.put("a/.last-run", "a run", "ttl=1h")
    await site.open("a/")
    await site.tab.click("#folder-move")
    await site.wait_for_text("Move 1 key")
    await site.tab.type("#target", f"{site.prefix}b/")
    await site.tab.click("#folder-do")
    await site.wait_for_text("would let the job run again")
    assert await names(site) == ["a/.last-run"]
    await site.put("a/.last-run", "a copy of a run, at index 1", "ttl=1h")
    await site.tab.click("#folder-do")
    await site.wait_for_text("Moved 1 key")


async def test_folder_that_is_loading_shows_nothing_of_the_previous_one(site: Site) -> None:
    """A write ends the blocking query of the previous folder, and then the new one fails to load."""
    tab = site.tab
    await site.write({"config.json": "1", "db/a": "2"})
    await site.open()
    await tab.run("""{
      const send = window.fetch;
      window.fetch = (path, options) => (path.includes('/db/?keys')
        ? new Promise((go) => { window.go = () => go(new Response('denied', { status: 403 })); })
        : send(path, options));
    }""")
    await tab.click("#keys .folder")
    await tab.until("window.go")
    await site.put("another.json", "3")
    await tab.run("new Promise((done) => setTimeout(done, 500))")  # for a response that is not due
    assert await tab.texts("#keys .name") == []
    assert (await tab.texts("#crumbs a"))[-1] == "db"
    await tab.run("window.go()")
    await site.wait_for_text("denied")
    assert await tab.texts("#keys .name") == []
