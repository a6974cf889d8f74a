"""Browser tests of the key editor, which must never lose edits or a key's properties."""

import json
from base64 import b64decode
from pathlib import Path

import pytest

from tests.server.api.ui.sites import Site

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="session")]


# --- saving preserves everything that was not edited --------------------------------------------


async def test_ttl_is_shown_and_preserved(site: Site) -> None:
    await site.put("x", "one", "ttl=900s&flags=18446744073709551615")
    await site.open("x")
    await site.wait_for_text("15m, restarts on every save")
    await site.tab.type("#value", "two")
    await site.save()
    entry = await site.entry("x")
    assert entry is not None
    assert (entry["TTL"], entry["Flags"], entry["Value"]) == ("15m0s", 2**64 - 1, "dHdv")


@pytest.mark.gate
async def test_concurrently_changed_ttl_is_preserved(site: Site) -> None:
    """A renewal with a different TTL does not change the index, so ``cas`` cannot detect it."""
    await site.put("x", "one", "ttl=900s")
    await site.open("x")
    await site.tab.type("#value", "two")
    await site.put("x", "one", "ttl=600s")
    await site.save()
    entry = await site.entry("x")
    assert entry is not None
    assert entry["TTL"] == "10m0s"


@pytest.mark.gate
async def test_save_preserves_lock_and_lock_index(site: Site) -> None:
    async with site.nodes.session.put(f"{site.url}/v1/session/create", data="{}") as response:
        session = (await response.json())["ID"]
    await site.put("x", "one", f"acquire={session}")
    await site.open("x")
    await site.wait_for_text(session)
    await site.tab.type("#value", "two")
    await site.save()
    await site.tab.type("#value", "three")
    await site.save()
    entry = await site.entry("x")
    assert entry is not None
    assert (entry["Session"], entry["LockIndex"], await site.value("x")) == (session, 1, "three")

    await site.put("x", "free", f"release={session}")
    await site.wait_for_text("The new value is shown.")
    await site.tab.type("#value", "four")
    await site.tab.click("#save")
    assert "LockIndex from 1 to 0" in await site.tab.next_dialog()
    assert await site.value("x") == "free"


async def test_binary_value_is_preserved_when_flags_are_edited(site: Site) -> None:
    await site.put("x", b"\x00\xff\r\n")
    await site.open("x")
    assert "00 ff 0d 0a" in await site.typed()
    assert await site.tab.run("document.getElementById('value').readOnly")
    link = "document.getElementById('download').href"
    assert (
        await site.tab.run(f"fetch({link}).then((got) => got.bytes()).then(String)")
        == "0,255,13,10"
    )
    await site.tab.type("#flags", "7")
    await site.save()
    entry = await site.entry("x")
    assert entry is not None
    assert (entry["Value"], entry["Flags"]) == ("AP8NCg==", 7)


@pytest.mark.gate
async def test_uploaded_file_replaces_the_value_on_save(site: Site, tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(bytes(range(256)) * 300)
    await site.put("x", "one", "ttl=1h&flags=3")
    await site.open("x")
    await site.tab.choose("#file", tmp_path / "file")
    await site.wait_for_text("shown in hexadecimal")
    assert await site.value("x") == "one"
    await site.save()
    entry = await site.entry("x")
    assert entry is not None
    assert (b64decode(entry["Value"]), entry["Flags"]) == (bytes(range(256)) * 300, 3)
    assert entry["TTL"] == "1h0m0s"

    await site.tab.click("#as-text")
    await site.tab.type("#value", "two")
    await site.save()
    assert await site.value("x") == "two"


@pytest.mark.gate
async def test_crlf_line_endings_are_preserved(site: Site) -> None:
    await site.put("x", b"a\r\nb\r\n")
    await site.open("x")
    await site.tab.paste("#value", "a\nc\n")
    await site.save()
    entry = await site.entry("x")
    assert entry is not None
    assert entry["Value"] == "YQ0KYw0K"


@pytest.mark.parametrize(
    "value",
    [b"a\r\n\r\n\tb \r\n", b"\ta  \n\n b\n\n", b"no end", b"\xc2\xa0\xe2\x80\x8b\xe2\x80\xa8\n"],
)
async def test_unedited_bytes_are_preserved(site: Site, value: bytes) -> None:
    """Covers line endings, tabs, trailing spaces and invisible characters."""
    await site.put("x", value)
    await site.open("x")
    await site.tab.click("#value")
    await site.tab.press("Home", 36, modifiers=2)
    await site.tab.press("(", 57, "(")
    await site.tab.enter()
    await site.tab.press(" ", 32, " ")
    await site.save()
    entry = await site.entry("x")
    assert entry is not None
    line_end = b"\r\n" if b"\r" in value else b"\n"
    assert b64decode(entry["Value"]) == b"(" + line_end + b" " + value


@pytest.mark.gate
async def test_mixed_line_endings_are_preserved(site: Site) -> None:
    mixed = b"a\r\nb\nc\rd\r\n"
    await site.put("x", mixed)
    await site.open("x")
    await site.wait_for_text("mixed line endings")
    await site.tab.click("#value")
    await site.tab.press("End", 35, modifiers=2)
    await site.tab.press(")", 48, ")")
    await site.save()
    entry = await site.entry("x")
    assert entry is not None
    assert b64decode(entry["Value"]) == mixed + b")"

    await site.tab.paste("#value", "e\r\nf")
    await site.save()
    assert await site.value("x") == "e\nf"


@pytest.mark.gate
async def test_large_value_can_be_edited(site: Site) -> None:
    rows = "\n".join(f'{{"id": {number}}},' for number in range(30_000))
    await site.put("x.json", f"[{rows}{{}}]")
    await site.open("x.json")
    await site.wait_for_text("Valid JSON")
    await site.tab.click("#value")
    await site.tab.press("End", 35, modifiers=2)
    await site.tab.press("Backspace", 8)
    await site.wait_for_text("Invalid JSON")
    site.tab.accepts_dialogs = True
    await site.wait_for_text("line 30000")
    assert await site.tab.run("document.getElementById('value').offsetHeight < innerHeight")
    await site.save()
    assert await site.value("x.json") == f"[{rows}{{}}"


async def test_ctrl_z_restores_edits_but_never_another_keys_value(site: Site) -> None:
    """The edits are recoverable even after the user has loaded another client's value."""
    for key in ("x", "y"):
        await site.put(key, key)
    await site.open("x")
    await site.tab.type("#value", "mine")
    await site.put("x", "theirs")
    await site.tab.click("#take")
    assert "Replace your unsaved changes" in await site.tab.next_dialog()
    assert await site.typed() == "mine"
    site.tab.accepts_dialogs = True
    await site.tab.click("#take")
    assert await site.typed() == "theirs"
    await site.tab.click("#value")
    await site.tab.press("z", 90, modifiers=2)
    assert await site.typed() == "mine"
    await site.save()
    await site.tab.click("#keys a[href$='/y']")
    await site.tab.until("document.getElementById('value').value === 'y'")
    await site.tab.click("#value")
    await site.tab.press("z", 90, modifiers=2)
    assert await site.typed() == "y"


# --- concurrent writes --------------------------------------------------------------------------


@pytest.mark.gate
async def test_concurrent_change_is_loaded_if_there_are_no_edits(site: Site) -> None:
    await site.put("x", "one")
    await site.open("x")
    await site.put("x", "theirs")
    await site.wait_for_text("The new value is shown.")
    assert await site.typed() == "theirs"


@pytest.mark.gate
async def test_concurrent_change_is_shown_next_to_unsaved_edits(site: Site) -> None:
    await site.put("x", "one")
    await site.open("x")
    await site.tab.type("#value", "mine")
    await site.put("x", "<b>theirs</b>")
    await site.wait_for_text("Your edits are not saved yet.")
    await site.tab.click("#theirs-box summary")
    await site.wait_for_text("<b>theirs</b>")
    assert await site.typed() == "mine"
    await site.tab.click("#save")
    await site.wait_for_text("Not saved: another client changed this key.")
    assert await site.value("x") == "<b>theirs</b>"
    await site.tab.click("#keep")
    await site.wait_for_text("Your version is not saved yet. Click Save to overwrite")
    await site.save()
    assert await site.tab.texts("#news") == []
    assert await site.value("x") == "mine"

    await site.tab.type("#value", "mine again")
    await site.put("x", "theirs again")
    site.tab.accepts_dialogs = True
    await site.tab.click("#take")
    assert await site.typed() == "theirs again"
    assert await site.tab.run("document.getElementById('save').disabled")


@pytest.mark.parametrize(
    ("query", "message", "ttl"),
    [
        ("", "This key was deleted. Its value is still in the editor.", None),
        (
            "ttl=1h",
            "This key was deleted or has expired. Its value is still in the editor.",
            "1h0m0s",
        ),
    ],
)
async def test_value_stays_in_the_editor_after_a_concurrent_delete(
    site: Site, query: str, message: str, ttl: str | None
) -> None:
    await site.put("x", "one", query)
    await site.open("x")
    await site.nodes.session.delete(f"{site.url}/v1/kv/{site.prefix}x")
    await site.wait_for_text(message)
    await site.tab.click("#keep")
    await site.save()
    entry = await site.entry("x")
    assert entry is not None
    assert (entry["Value"], entry.get("TTL")) == ("b25l", ttl)


@pytest.mark.gate
async def test_deleted_key_can_be_restored(site: Site) -> None:
    """First with the Undo button, then from the history by opening the key's URL."""
    await site.put("x", "one", "flags=5&ttl=1h")
    await site.open("x")
    site.tab.accepts_dialogs = True
    await site.tab.click("#delete")
    await site.wait_for_text(f"Deleted {site.prefix}x.")
    assert await site.value("x") is None
    await site.tab.click("#undo-do")
    await site.wait_for_text("Restored")
    entry = await site.entry("x")
    assert entry is not None
    assert (entry["Value"], entry["Flags"], entry["TTL"]) == ("b25l", 5, "1h0m0s")

    await site.nodes.session.delete(f"{site.url}/v1/kv/{site.prefix}x")
    await site.tab.open("about:blank")
    await site.open("x")
    await site.wait_for_text("This key was deleted at index")
    await site.save()
    assert await site.value("x") == "one"


@pytest.mark.gate
async def test_deletes_are_undone_in_reverse_order(site: Site) -> None:
    """Undo remains available after other notifications, except for a key that has been recreated."""
    site.tab.accepts_dialogs = True
    for key in ("x", "y", "z"):
        await site.put(key, key)
    for key in ("x", "y", "z"):
        await site.open(key) if key == "x" else await site.tab.click(f"#keys a[href$='/{key}']")
        await site.tab.until(f"document.getElementById('value').value === '{key}'")
        await site.tab.click("#delete")
        await site.wait_for_text(f"Deleted {site.prefix}{key}.")
        await site.tab.until(f"!document.querySelector('#keys a[href$=\"/{key}\"]')")
    await site.tab.click("#create")
    await site.tab.type("#key", f"{site.prefix}y")
    await site.save()
    for key in ("z", "x"):
        await site.wait_for_text(f"Deleted {site.prefix}{key}.")
        await site.tab.click("#undo-do")
        await site.wait_for_text(f"Restored {site.prefix}{key}")
    assert not await site.tab.run("document.getElementById('undo').checkVisibility()")
    assert [await site.value(key) for key in ("x", "y", "z")] == ["x", "", "z"]


async def test_modification_time_is_shown(site: Site) -> None:
    await site.put("x", "one")
    await site.open("x")
    await site.tab.until("document.querySelector('#facts time')?.innerText === 'just now'")
    await site.tab.click("#past summary")
    await site.tab.until("document.querySelector('#revisions time')?.innerText === 'just now'")


@pytest.mark.gate
async def test_new_key_can_have_a_ttl(site: Site) -> None:
    await site.put("x", "one")
    await site.open()
    await site.tab.click("#create")
    await site.tab.type("#key", f"{site.prefix}y")
    await site.tab.type("#ttl", "soon")
    await site.tab.click("#save")
    await site.tab.until("/ttl.*soon/i.test(document.getElementById('toast').innerText)")
    assert await site.entry("y") is None
    await site.tab.type("#ttl", " 1D 30m")
    await site.save()
    entry = await site.entry("y")
    assert entry is not None
    assert entry["TTL"] == "24h30m0s"


async def test_enter_in_the_name_of_a_new_key_saves_only_with_a_value(site: Site) -> None:
    await site.tab.open(f"{site.url}/ui/#/{site.prefix}?new")
    await site.tab.type("#key", f"{site.prefix}x")
    await site.tab.enter()
    await site.tab.call("Input.insertText", text="one")
    await site.tab.click("#key")
    await site.tab.enter()
    await site.wait_for_text("Saved.")
    assert await site.value("x") == "one"


@pytest.mark.gate
async def test_new_key_does_not_overwrite_an_existing_key(site: Site) -> None:
    await site.put("x", "one")
    await site.open()
    await site.tab.click("#create")
    await site.tab.type("#key", f"{site.prefix}x")
    await site.tab.type("#value", "mine")
    await site.tab.click("#save")
    await site.wait_for_text("Not saved: this key already exists.")
    assert (await site.value("x"), await site.typed()) == ("one", "mine")
    await site.tab.type("#key", f"{site.prefix}y")
    await site.save()
    assert await site.value("y") == "mine"
    await site.tab.until(f"location.hash === '#/{site.prefix}y'")


# --- unsaved text ---------------------------------------------------------------------------------


@pytest.mark.parametrize("draft", [False, True])
@pytest.mark.parametrize("way", ["create", "other", "level", "filter", "close"])
async def test_discarding_unsaved_edits_requires_confirmation(
    site: Site, way: str, draft: bool
) -> None:
    for key in ("other", "x"):
        await site.put(key, "one")
    await site.open("x")
    if draft:
        await site.tab.click("#create")
        await site.tab.until("document.getElementById('form-title').textContent === 'New key'")
    await site.tab.type("#value", "mine")

    async def leave() -> None:
        match way:
            case "create":
                await site.tab.click("#create")
            case "other":
                await site.tab.click(f"#keys a[href$='{'x' if draft else 'other'}']")
            case "level":
                await site.tab.click("#crumbs a")
            case "filter":
                await site.tab.type("#filter", "oth")
                await site.tab.enter()
            case _:
                await site.tab.call("Page.navigate", url=f"{site.url}/v1/status/leader")

    await leave()
    if way == "create" and draft:
        assert site.tab.dialogs.empty()  # the new key is already open
        assert await site.typed() == "mine"
        return
    assert await site.tab.next_dialog()
    assert await site.typed() == "mine"
    site.tab.accepts_dialogs = True
    await leave()
    mine = "document.getElementById('value')"
    await site.tab.until(f"!({mine}?.checkVisibility() && {mine}.value === 'mine')")
    assert await site.tab.next_dialog()
    assert site.tab.dialogs.empty()  # one dialog per attempt


@pytest.mark.gate
async def test_edits_made_during_a_save_are_kept(site: Site) -> None:
    await site.put("x", "one")
    await site.open("x")
    await site.tab.type("#value", "two")
    await site.hold("method === 'PUT'")
    await site.tab.click("#save")
    await site.tab.until("window.go")
    await site.tab.type("#value", "three")
    await site.tab.run("window.go()")
    await site.wait_for_text("Saved.")
    assert (await site.value("x"), await site.typed()) == ("two", "three")
    assert not await site.tab.run("document.getElementById('save').disabled")


@pytest.mark.gate
async def test_save_is_ignored_while_a_key_is_loading(site: Site) -> None:
    """Keys written in one transaction share an index, so ``cas`` would not catch a save to the wrong
    key.
    """
    operations = [
        {"KV": {"Verb": "set", "Key": site.prefix + key, "Value": "b25l"}} for key in ("x", "y")
    ]
    async with site.nodes.session.put(f"{site.url}/v1/txn", json=operations) as response:
        assert response.status == 200, await response.text()
    await site.open("x")
    await site.tab.type("#value", "mine")
    await site.hold("path.includes('/y?ttl')")
    site.tab.accepts_dialogs = True
    await site.tab.click("#keys a[href$='/y']")
    await site.tab.until("window.go")
    await site.tab.press("s", 83, modifiers=2)
    await site.tab.run("window.go()")
    await site.tab.until("document.getElementById('form-title').textContent.endsWith('/y')")
    assert (await site.typed(), await site.value("y")) == ("one", "one")


async def test_key_opened_during_a_delete_stays_open(site: Site) -> None:
    for key in ("x", "y"):
        await site.put(key, key)
    await site.open("x")
    await site.hold("method === 'DELETE'")
    site.tab.accepts_dialogs = True
    await site.tab.click("#delete")
    await site.tab.until("window.go")
    await site.tab.click("#keys a[href$='/y']")
    await site.tab.until("document.getElementById('value').value === 'y'")
    await site.tab.type("#value", "mine")
    await site.tab.run("window.go()")
    await site.wait_for_text(f"Deleted {site.prefix}x.")
    assert await site.typed() == "mine"
    await site.tab.click("#undo-do")
    await site.wait_for_text(f"Restored {site.prefix}x")


# --- JSON -------------------------------------------------------------------------------------------


@pytest.mark.gate
async def test_formatting_changes_only_whitespace(site: Site) -> None:
    text = r'{"\u00fc":1.0,"a":[ ],"b" : [1e400,{},"\" {,:"],"a":12345678901234567890}'
    await site.put("x", text)
    await site.open("x")
    await site.tab.click("#format")
    laid_out = await site.typed()
    assert (
        laid_out
        == r"""{
  "\u00fc": 1.0,
  "a": [],
  "b": [
    1e400,
    {},
    "\" {,:"
  ],
  "a": 12345678901234567890
}"""
    )
    pairs = json.loads(text, object_pairs_hook=list, parse_float=str)
    assert json.loads(laid_out, object_pairs_hook=list, parse_float=str) == pairs
    await site.tab.type("#value", "{no}")
    await site.tab.click("#format")
    await site.wait_for_text("Cannot format invalid JSON:")
    assert await site.typed() == "{no}"


# --- highlighting and validation ----------------------------------------------------------------------


@pytest.mark.gate
@pytest.mark.parametrize(
    ("key", "text", "message"),
    [
        ("a.json", '{"a": [1.0, "\\u00fc"]}\n', "Valid JSON"),
        ("a.json", '{"a": 1,}', "Invalid JSON"),
        ("a.yaml", "# it\na: &x [1, 'b']\nc: !Ref d\n---\n- on\n", "Valid YAML"),
        ("a.yaml", "a: 1\n b: 2\n", "Invalid YAML: line 2"),
    ],
)
async def test_value_is_validated_but_not_modified(
    site: Site, key: str, text: str, message: str
) -> None:
    await site.put(key, text)
    await site.open(key)
    await site.wait_for_text(message)
    assert await site.typed() == text
    editor = "document.getElementById('value').shadowRoot"
    shown = (
        f"[...{editor}.querySelectorAll('.cm-line')].map((line) => line.textContent).join('\\n')"
    )
    assert await site.tab.run(shown) == text
    await site.tab.until(
        f"{editor}.querySelectorAll('.cm-line span[class]').length"
    )  # the text is highlighted
    assert await site.tab.run("document.getElementById('save').disabled")
    await site.tab.paste("#value", f"\n{text}\n{text}")
    assert await site.typed() == await site.tab.run(shown) == f"\n{text}\n{text}"


@pytest.mark.parametrize(
    ("key", "text"), [("a.json", '"' + r"\"" * 40_000), ("a.yaml", "- 'a" + " " * 80_000 + "b")],
    ids=["quotes", "spaces"],
)  # fmt: skip
async def test_long_line_does_not_freeze_the_page(site: Site, key: str, text: str) -> None:
    await site.put(key, text)
    await site.open(key)
    await site.wait_for_text("Invalid")


async def test_typing_over_several_lines_violates_no_security_policy(site: Site) -> None:
    tab = site.tab
    await site.put("a.json", '{"a": 1,\n"b": 2,\n"c": 3}')
    await site.open("a.json")
    await tab.click("#value")
    await tab.press("Home", 36, modifiers=2)
    await tab.press("ArrowDown", 40, modifiers=8)
    await tab.press("{", 219, "{")
    await tab.press("ArrowDown", 40, modifiers=8)
    await tab.call("Input.imeSetComposition", text="k", selectionStart=1, selectionEnd=1)
    await tab.call("Input.insertText", text='"ü')
    await tab.until("""document.getElementById('value').value === '{"üc": 3}'""")
    assert tab.problems == []


@pytest.mark.gate
async def test_valid_yaml_is_not_reported_as_invalid_for_its_size(site: Site) -> None:
    defaults = "".join(f"  k{number}: 1\n" for number in range(60))
    entries = "".join(f"e{number}: {{<<: *d}}\n" for number in range(300))
    for key, text, message in (
        ("merged.yaml", f"d: &d\n{defaults}{entries}", "Valid YAML"),
        ("deep.yaml", "[" * 200 + "]" * 200, "Too complex to validate"),
    ):
        await site.put(key, text)
        await site.open(key)
        await site.wait_for_text(message)


_FAINT_TEXTS = """(() => {
  const canvas = new OffscreenCanvas(1, 1).getContext("2d", { willReadFrequently: true });
  const backgrounds = (element) =>
    element ? [...backgrounds(element.parentElement), getComputedStyle(element).backgroundColor] : [];
  function luminance(layers) {
    for (canvas.fillStyle of layers) canvas.fillRect(0, 0, 1, 1);
    const [red, green, blue] = [...canvas.getImageData(0, 0, 1, 1).data]
      .map((byte) => (byte <= 10 ? byte / 255 / 12.92 : ((byte / 255 + 0.055) / 1.055) ** 2.4));
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue + 0.05;
  }
  return [...document.querySelectorAll("body *")].filter((element) => {
    const hasText = [...element.childNodes].some((node) => node instanceof Text && node.data.trim());
    if (!hasText || !element.checkVisibility()) return false;
    const ratio = luminance(backgrounds(element)) / luminance([getComputedStyle(element).color]);
    return Math.max(ratio, 1 / ratio) < 4.5;
  }).map((element) => element.textContent);
})()"""
"""Returns the visible texts whose contrast is below WCAG's level AA."""


@pytest.mark.gate
@pytest.mark.parametrize("scheme", ["light", "dark"])
async def test_key_page_is_legible(site: Site, scheme: str) -> None:
    await site.put(scheme, "one", "ttl=90m")
    await site.tab.set_viewport(1280, scheme=scheme)
    await site.open(scheme)
    await site.wait_for_text(f"just now at index {(await site.entry(scheme))['CreateIndex']}")
    await site.wait_for_text("1h30m, restarts")
    await site.tab.until("document.querySelector('#keys [aria-current] .preview')?.innerText")
    assert await site.tab.run(_FAINT_TEXTS) == []


@pytest.mark.gate
async def test_durations_are_shortened(site: Site) -> None:
    await site.tab.open(f"{site.url}/ui/")
    short = {"15000ms": "15s", "90500ms": "1m30.5s", "24h0m0s": "24h", "100ms": "100ms", "": ""}
    script = (
        f"importModule('timestamps.js').then((module) => {list(short)}.map(module.formatDuration))"
    )
    assert await site.tab.run(script) == list(short.values())
