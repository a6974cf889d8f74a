"""Browser tests that an action does what was asked, once, and that the views agree with the commands."""

import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio

from kvnode.client.locks import SEMAPHORE_FLAGS
from tests.server.api.ui.registrations import call, register
from tests.server.api.ui.sites import Site
from tests.support.processes import Cluster, running_cluster
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="session")]


@pytest_asyncio.fixture(loop_scope="session", scope="module")
async def nodes(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    flags = ["--dns-port=-1", "--copy-keys-max=2"]
    async with running_cluster(tmp_path_factory.mktemp("actions"), 1, flags=flags) as cluster:
        await cluster.ready()
        yield cluster


async def test_double_click_on_undo_restores_one_delete(site: Site) -> None:
    tab = site.tab
    tab.accepts_dialogs = True
    await site.write({"x": "one", "y": "two"})
    for key in "xy":
        await site.open(key)
        await tab.click("#delete")
        await site.wait_for_text(f"Deleted {site.prefix}{key}.")
    await tab.click("#undo-do")
    box = await tab.run("document.getElementById('undo-do').getBoundingClientRect().toJSON()")
    second = {"x": box["x"] + 9, "y": box["y"] + 9, "button": "left", "clickCount": 2}
    for kind in ("mousePressed", "mouseReleased"):
        await tab.call("Input.dispatchMouseEvent", type=kind, **second)
    await tab.call(
        "Input.dispatchKeyEvent", type="keyDown", key="Enter", text="\r", autoRepeat=True
    )
    assert await tab.texts("#undo-text") == [f"Deleted {site.prefix}x."]
    await site.wait_for_text(f"Restored {site.prefix}y.")
    assert await site.values("x y") == [None, "two"]


async def test_enter_acts_on_what_was_typed(site: Site) -> None:
    tab = site.tab
    await site.write({"a/x": "apple", "b/y": "pear"})
    await site.open()
    await tab.click("#in-values")
    await tab.type("#filter", "apple")
    await site.wait_for_text("Found in 1 value.")
    await tab.run("""{
      const filter = document.getElementById('filter');
      filter.value = 'pear';
      filter.dispatchEvent(new Event('input'));
      filter.form.requestSubmit();
    }""")
    await tab.until("document.getElementById('value').value")
    assert await site.typed() == "pear"

    await tab.click(".views a[href='#changes']")
    for prefix in (f"{site.prefix}a/", f"{site.prefix}b/"):
        await tab.type("#page-filter", prefix)
        await tab.enter()
        await tab.until(f"document.getElementById('page-title').textContent === '{prefix}'")


@pytest.mark.parametrize(("typed", "saved"), [("0", 7), ("3", 3)])
async def test_conflict_shows_changed_flags(site: Site, typed: str, saved: int) -> None:
    await site.put("x", "one")
    await site.open("x")
    await site.tab.type("#value", "mine")
    await site.tab.type("#flags", typed)
    await site.put("x", "one", "flags=7")
    await site.wait_for_text(f"flags from 0 to 7; keeping your version sets them to {saved}.")
    await site.tab.click("#keep")
    await site.save()
    assert (await site.entry("x"))["Flags"] == saved


@pytest.mark.parametrize(
    ("status", "message"),
    [
        (504, "A proxy returned HTTP 504. The change may or may not have been applied."),
        (413, "rejected by the proxy"),
    ],
)
async def test_timeout_of_a_proxy_leaves_the_outcome_of_a_write_unknown(
    site: Site, status: int, message: str
) -> None:
    await site.put("x", "one")
    await site.open("x")
    await site.tab.run(f"""{{
      const send = window.fetch;
      window.fetch = async (path, options) => (options.method === 'PUT'
        ? new Response('rejected by the proxy', {{ status: {status} }}) : send(path, options));
    }}""")
    await site.tab.type("#value", "two")
    await site.tab.click("#save")
    await site.tab.until("!document.getElementById('toast').hidden")
    assert await site.tab.texts("#toast") == [message]


async def test_download_keeps_its_name(site: Site, tmp_path: Path) -> None:
    await site.put("logo.png", b"\x89PNG")
    await site.open("logo.png")
    await site.tab.call("Page.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
    await site.tab.click("#download")
    await until(lambda: [file.name for file in tmp_path.iterdir()] == ["logo.png"])


async def test_semaphore_has_holders_and_waiters_and_a_lock_delay_is_shown(site: Site) -> None:
    sessions = [(await call(site, "session/create", {}))["ID"] for _ in range(3)]
    for session in sessions:
        await site.put(session, "", f"flags={SEMAPHORE_FLAGS}&acquire={session}")
    state = {"Limit": 2, "Holders": dict.fromkeys(sessions[:2], True)}
    await site.put(".lock", json.dumps(state), f"flags={SEMAPHORE_FLAGS}")
    await site.tab.open(f"{site.url}/ui/#locks")
    await site.wait_for_text(f"Waits for a slot of {site.prefix}")
    assert await site.tab.texts(".locks .quiet") == ["age unknown, 1 waiting"] * 2
    await call(site, f"session/destroy/{sessions[0]}", {})
    await site.tab.click("#refresh")
    await site.wait_for_text("Cannot be locked until 15s after its session ended")


async def test_full_quota_is_a_problem(site: Site) -> None:
    await site.put("x", "one", "ttl=1h")
    await site.nodes.session.put(f"{site.url}/quotas/{site.prefix}?keys=1")
    await site.open()
    await site.wait_for_text("1 quota at the limit")
    await site.tab.click("#health")
    await site.wait_for_text("is full (1 of 1 keys)")


@pytest.mark.parametrize("width", [900, 960, 1280])
async def test_output_of_a_check_is_readable(site: Site, width: int) -> None:
    await register(site, "a-host-with-a-long-name", "orders", "critical", text="connection refused")
    await site.tab.set_viewport(width)
    await site.tab.open(f"{site.url}/ui/#services/orders")
    await site.tab.until("document.querySelector('.checks pre')")
    assert await site.tab.run("document.querySelector('.checks pre').offsetWidth") > 250


async def test_history_is_readable_and_continues(site: Site) -> None:
    for number in range(60):
        await site.put("x", f"revision {number} of a value that is longer than a narrow column")
    await site.tab.set_viewport(960)
    await site.open("x")
    await site.tab.click("#past summary")
    await site.tab.click("#past-note button")
    await site.wait_for_text("revision 0 of")
    assert await site.tab.run("""[...document.querySelectorAll('#revisions code')]
      .every((value) => value.scrollWidth <= value.clientWidth && value.clientWidth > 250)""")


async def test_restore_does_not_list_a_move(site: Site) -> None:
    await site.write({"old": "one", "gone": "two"})
    await site.write({"gone": None})
    await site.put("new", "", f"move={site.prefix}old")
    await site.open()
    await site.wait_for_text("moved away")
    await site.tab.click("#deleted")
    await site.wait_for_text("1 deleted key. The history")
    assert await site.tab.texts("#deletes code") == ["gone"]


async def test_limits_are_named_before_anything_is_sent(site: Site, tmp_path: Path) -> None:
    tab = site.tab
    await site.write(dict.fromkeys("xyz", "one"))
    (tmp_path / "large").write_bytes(bytes(512 * 1024 + 1))
    await site.open("x")
    await tab.choose("#file", tmp_path / "large")
    await site.wait_for_text("large is 524,289 bytes; the limit for a value is 524,288 bytes")
    assert await site.typed() == "one"
    await tab.type("#flags", str(2**64))
    await tab.click("#save")
    await site.wait_for_text("The flags must be a number from 0 to")
    await tab.click("#folder-move")
    await site.wait_for_text("The limit is 2 keys")
    assert await tab.run("document.getElementById('folder-do').disabled")
