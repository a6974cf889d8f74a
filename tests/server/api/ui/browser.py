"""Drives a headless Chromium with real mouse clicks, keyboard input and dialog responses.

The driver uses the DevTools protocol. The browser can reach only 127.0.0.1. ``page.test`` is an alias
for that address which the browser does not treat as a secure context.
"""

import asyncio
import base64
import json
import os
import shutil
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import aiohttp

from tests.support.waiting import HANG_S, until

PROGRAM = shutil.which("chromium-headless-shell") or shutil.which("chromium")
"""The headless shell has the same engine, but saves the CPU time of drawing a browser window."""
_FLAGS = (
    "--headless", "--disable-gpu", "--disable-quic", "--no-first-run",
    "--disable-background-networking", "--disable-component-update", "--disable-sync",
    "--host-resolver-rules=MAP page.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--remote-debugging-port=0",
    # A background renderer has the lowest priority, so it would starve on a busy machine.
    "--disable-renderer-backgrounding", "--disable-background-timer-throttling",
    # Tabs share a renderer, because starting one costs more than most tests.
    "--renderer-process-limit=1", "--disable-site-isolation-trials",
)  # fmt: skip


_RECORD_TOASTS = """new MutationObserver(() => {
  const toast = document.getElementById('toast');
  if (toast && !toast.hidden) window.lastToast = toast.textContent;
}).observe(document, { subtree: true, childList: true, attributeFilter: ['hidden'] })"""
"""A toast disappears after a few seconds, possibly between two polls."""
_IMPORT_MODULE = """window.importModule = (name) =>
  import(new URL(name, document.querySelector('script').src))"""
"""Imports a module of the running page, whose URL contains the version of the UI."""
_AIM = """(selector) => {
  const element = document.querySelector(selector);
  if (!element?.checkVisibility() || element.disabled) return null;
  element.scrollIntoView({ block: 'center', inline: 'nearest' });
  const box = element.getBoundingClientRect();
  const centre = [box.x + box.width / 2, box.y + box.height / 2];
  if (!element.contains(document.elementFromPoint(...centre))) return null;
  const aim = window.aim = new AbortController();
  for (const type of ['mousedown', 'mouseup', 'click']) addEventListener(type, (event) => {
    if (type !== 'click' && !element.contains(event.target)) aim.missed = true;
    if (aim.missed) { event.preventDefault(); event.stopImmediatePropagation(); }
  }, { capture: true, signal: aim.signal });
  return centre;
}"""
"""Returns the centre of a clickable element, and discards the next click if the element has moved."""
_FIND_ENDS = """(...texts) => texts.map((text, isEnd) => {
  const diff = [...document.querySelectorAll('.diff')].find((each) => each.checkVisibility());
  const nodes = document.createTreeWalker(diff, NodeFilter.SHOW_TEXT);
  while (!nodes.nextNode().data.includes(text));
  const range = new Range();
  range.setStart(nodes.currentNode, nodes.currentNode.data.indexOf(text));
  range.setEnd(nodes.currentNode, range.startOffset + text.length);
  const { left, right, top, height } = range.getBoundingClientRect();
  return [isEnd ? right - 1 : left + 1, top + height / 2];
})"""
"""Returns the points at which one text of the visible diff starts and another one ends."""


class Tab:
    """One browser tab."""

    def __init__(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        self._socket = socket
        self._sent = 0
        self._waiting: dict[int, asyncio.Future[dict[str, Any]]] = {}
        self._reader = asyncio.create_task(self._read())
        self._dialog_tasks: set[asyncio.Task[Any]] = set()
        self.dialogs: asyncio.Queue[str] = asyncio.Queue()
        """Messages of the dialogs that the page has opened; ``leave?`` stands for a beforeunload dialog."""
        self.accepts_dialogs = False
        """Whether dialogs are accepted or dismissed."""
        self.hosts: set[str] = set()
        """The hosts that the page has sent requests to."""
        self.problems: list[str] = []
        """Uncaught exceptions, console errors and warnings, and Content Security Policy violations."""

    async def call(self, method: str, **parameters: Any) -> dict[str, Any]:
        self._sent += 1
        number = self._sent
        response = self._waiting[number] = asyncio.get_running_loop().create_future()
        await self._socket.send_json({"id": number, "method": method, "params": parameters})
        async with asyncio.timeout(HANG_S):
            return await response

    async def _read(self) -> None:
        async for message in self._socket:
            event = json.loads(message.data)
            if "id" in event:
                response = self._waiting.pop(event["id"])
                if response.cancelled():  # the caller has timed out
                    continue
                if "error" in event:
                    response.set_exception(RuntimeError(event["error"]["message"]))
                else:
                    response.set_result(event["result"])
                continue
            parameters = event["params"]
            match event["method"]:
                case "Page.javascriptDialogOpening":
                    self.dialogs.put_nowait(parameters["message"] or "leave?")
                    responded = self.call(
                        "Page.handleJavaScriptDialog", accept=self.accepts_dialogs
                    )
                    self._dialog_tasks.add(asyncio.create_task(responded))
                case "Runtime.exceptionThrown":
                    self.problems.append(str(parameters["exceptionDetails"]))
                case "Runtime.consoleAPICalled" if parameters["type"] in ("error", "warning"):
                    self.problems.append(str(parameters["args"]))
                case "Network.requestWillBeSent":
                    self.hosts.add(urlsplit(parameters["request"]["url"]).hostname or "")
                case "Log.entryAdded" if parameters["entry"]["source"] == "security":
                    self.problems.append(parameters["entry"]["text"])

    async def run(self, script: str) -> Any:
        """Evaluate an expression in the page and return its value."""
        response = await self.call(
            "Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True
        )
        assert "exceptionDetails" not in response, response["exceptionDetails"]
        return response["result"].get("value")

    async def _is_true(self, script: str) -> bool:
        """Evaluate a condition. It is false while a navigation replaces the document."""
        try:
            return bool(await self.run(f"Boolean(document.body && ({script}))"))
        except RuntimeError as error:
            if "navigated" in str(error) or "context" in str(error):
                return False
            raise

    async def until(self, script: str) -> None:
        """Wait until an expression is true."""
        try:
            await until(lambda: self._is_true(script), script)
        except AssertionError as error:
            error.add_note(await self.run("document.body.innerText"))
            raise

    async def next_dialog(self) -> str:
        """Wait for the next dialog and return its message."""
        async with asyncio.timeout(HANG_S):
            return await self.dialogs.get()

    async def open(self, url: str) -> None:
        await self.call("Page.navigate", url=url)
        await self.until(
            "document.readyState === 'complete' && !document.getElementById('loading')"
        )

    async def click(self, selector: str) -> None:
        """Click the centre of an element, once it is enabled and no other element covers it."""

        async def hits() -> bool:
            if not (centre := await self.run(f"({_AIM})({json.dumps(selector)})")):
                return False
            x, y = centre
            for kind in ("mousePressed", "mouseReleased"):
                await self.call(
                    "Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", clickCount=1
                )
            return not await self._is_true("(window.aim?.abort(), window.aim?.missed)")

        await until(hits, f"a click on {selector}")

    async def type(self, selector: str, text: str) -> None:
        """Replace the contents of a field by typing."""
        await self.click(selector)
        await self.run("document.activeElement.select()")
        await self.call("Input.insertText", text=text)

    async def paste(self, selector: str, text: str) -> None:
        """Replace the contents of a field by pasting text, which may have several lines."""
        await self.click(selector)
        await self.call(
            "Browser.setPermission", permission={"name": "clipboard-write"}, setting="granted"
        )
        await self.run(f"navigator.clipboard.writeText({json.dumps(text)})")
        await self.run("document.activeElement.select()")
        await self.call(
            "Input.dispatchKeyEvent", type="keyDown", key="v", modifiers=2, commands=["paste"]
        )

    async def copy_by_dragging(self, start: str, end: str) -> str:
        """Drag the mouse from before one text of a diff to after another, and return the copied text."""
        await self.until("document.querySelector('.diff td')?.checkVisibility()")
        first, last = await self.run(f"({_FIND_ENDS})({json.dumps(start)}, {json.dumps(end)})")
        for kind, (x, y) in (
            ("mousePressed", first), ("mouseMoved", first), ("mouseMoved", last), ("mouseReleased", last),
        ):  # fmt: skip
            await self.call(
                "Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", clickCount=1
            )
        await self.call(
            "Input.dispatchKeyEvent", type="keyDown", key="c", modifiers=2, commands=["copy"]
        )
        await self.call(
            "Browser.setPermission", permission={"name": "clipboard-read"}, setting="granted"
        )
        return str(await self.run("navigator.clipboard.readText()"))

    async def choose(self, selector: str, file: Path) -> None:
        """Select a file in a file input."""
        document = await self.call("DOM.getDocument")
        node = await self.call(
            "DOM.querySelector", nodeId=document["root"]["nodeId"], selector=selector
        )
        await self.call("DOM.setFileInputFiles", files=[str(file)], **node)

    async def press(self, key: str, code: int = 0, text: str = "", modifiers: int = 0) -> None:
        """Press and release a key. ``modifiers`` is a bit mask in which 2 is Ctrl."""
        shared = {"key": key, "windowsVirtualKeyCode": code, "modifiers": modifiers}
        await self.call("Input.dispatchKeyEvent", type="keyDown", text=text, **shared)
        await self.call("Input.dispatchKeyEvent", type="keyUp", **shared)

    async def enter(self) -> None:
        await self.press("Enter", 13, "\r")

    async def tab_to(self, selector: str) -> None:
        """Press Tab until an element has the focus."""
        await self.until(f"document.querySelector({json.dumps(selector)})?.checkVisibility()")
        for _ in range(80):
            if await self.run(f"document.activeElement.matches({json.dumps(selector)})"):
                return
            await self.press("Tab", 9)
        raise AssertionError(f"Tab does not reach {selector}")

    async def wait_for_text(self, text: str) -> None:
        await self.until(
            f"(document.body.innerText + window.lastToast).includes({json.dumps(text)})"
        )

    async def texts(self, selector: str) -> list[str]:
        """Return the text of every visible element that matches a selector."""
        found = f"[...document.querySelectorAll({json.dumps(selector)})]"
        shown = f"{found}.filter((each) => each.checkVisibility())"
        return list(await self.run(f"{shown}.map((each) => each.textContent)"))

    async def set_viewport(self, width: int, height: int = 900, scheme: str = "light") -> None:
        """Set the viewport size and the colour scheme."""
        await self.call(
            "Emulation.setDeviceMetricsOverride",
            width=width, height=height, deviceScaleFactor=1, mobile=width < 600,
        )  # fmt: skip
        features = [{"name": "prefers-color-scheme", "value": scheme}]
        await self.call("Emulation.setEmulatedMedia", features=features)

    async def picture(self) -> bytes:
        """Return a PNG screenshot of the viewport."""
        response = await self.call("Page.captureScreenshot")
        return base64.b64decode(response["data"])

    async def close(self) -> None:
        """Disconnect. The browser may not have confirmed the response to the last dialog yet."""
        for task in (self._reader, *self._dialog_tasks):
            task.cancel()
        await self._socket.close()


class Browser:
    """A running Chromium."""

    def __init__(self, session: aiohttp.ClientSession, port: int) -> None:
        self._session = session
        self._url = f"http://127.0.0.1:{port}"

    @asynccontextmanager
    async def tab(self) -> AsyncIterator[Tab]:
        async with self._session.put(f"{self._url}/json/new?about:blank") as response:
            target = await response.json()
        address = target["webSocketDebuggerUrl"]
        tab = Tab(await self._session.ws_connect(address, max_msg_size=0))
        for domain in ("Page", "Runtime", "Log", "Network"):
            await tab.call(f"{domain}.enable")
        for source in (_RECORD_TOASTS, _IMPORT_MODULE):
            await tab.call("Page.addScriptToEvaluateOnNewDocument", source=source)
        try:
            yield tab
        finally:
            await tab.close()
            await self._session.get(f"{self._url}/json/close/{target['id']}")


@asynccontextmanager
async def chromium(directory: Path) -> AsyncIterator[Browser]:
    """Run Chromium with its profile in ``directory``, and terminate it on exit."""
    assert PROGRAM is not None
    root = ["--no-sandbox"] if os.getuid() == 0 else []
    command = [PROGRAM, *_FLAGS, *root, f"--user-data-dir={directory}", "about:blank"]
    with (directory / "log").open("wb") as log:
        process = await asyncio.create_subprocess_exec(
            *command, stdout=log, stderr=log, process_group=0
        )
    try:
        port_file = directory / "DevToolsActivePort"
        await until(
            lambda: port_file.exists() and port_file.read_text(), (directory / "log").read_text
        )
        async with aiohttp.ClientSession() as session:
            yield Browser(session, int(port_file.read_text().split()[0]))
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGTERM)  # the program may be a wrapper script
        await process.wait()
