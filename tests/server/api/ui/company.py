"""A cluster with an independent OIDC provider, and the steps of signing in to it."""

import asyncio
import json
import os
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
import pytest_asyncio

from scripts.fetch_clients import OIDC_PROVIDER_MODULES
from tests.server.api.ui.browser import Browser, Tab
from tests.support.deployment import charts
from tests.support.processes import Cluster
from tests.support.waiting import HANG_S, block_until

RECIPE = charts.ROOT / "examples/access.yaml"
MANAGEMENT = "11111111-1111-4111-8111-111111111111"
CLIENT_SECRET = "a secret with +, % and :"


class Provider:
    """The provider's process."""

    def __init__(self, port: int, redirects: list[str], log: Path, **settings: object) -> None:
        """``oidc_provider.cjs`` describes the settings."""
        if not (shutil.which("node") and OIDC_PROVIDER_MODULES.exists()):
            pytest.skip("oidc-provider is not installed: run scripts/fetch_clients.py")
        self.url = f"{'https' if 'tls' in settings else 'http'}://127.0.0.1:{port}"
        self._log = log
        client = {"client_id": "kvnode", "client_secret": CLIENT_SECRET, "redirect_uris": redirects}
        self._settings = json.dumps({"issuer": self.url, "client": client, **settings})

    def start(self) -> None:
        script = Path(__file__).with_name("oidc_provider.cjs")
        command = ["node", script, OIDC_PROVIDER_MODULES / "oidc-provider", self._settings]
        with self._log.open("wb") as log:
            self._process = subprocess.Popen(command, stdout=log, stderr=log)
        block_until(lambda: "listening" in self._log.read_text(), self._log.read_text)

    def stop(self) -> None:
        self._process.kill()
        self._process.wait()


@dataclass
class Company:
    """A cluster, its address and its provider."""

    cluster: Cluster
    provider: Provider
    url: str
    callback_port: int

    @property
    def ui(self) -> str:
        """The web UI is on another site than the provider."""
        return self.url.replace("127.0.0.1", "page.test") + "/ui/"

    @asynccontextmanager
    async def command(
        self, *words: object, **variables: str
    ) -> AsyncIterator[asyncio.subprocess.Process]:
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "kvnode", *map(str, words),
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
            env={"PATH": os.environ["PATH"], "KVNODE_HTTP_ADDR": self.url} | variables,
        )  # fmt: skip
        try:
            async with asyncio.timeout(HANG_S):
                yield process
        finally:
            if process.returncode is None:
                process.kill()
                await process.communicate()

    async def run(self, *words: object) -> tuple[int | None, str]:
        async with self.command(*words) as process:
            output = b"".join(await process.communicate())
        return process.returncode, output.decode()

    def login(self, sink: Path, **variables: str):
        return self.command(
            "login", "--type=oidc", "--method=sso", f"--token-sink-file={sink}",
            f"--oidc-callback-listen-addr=127.0.0.1:{self.callback_port}", **variables,
        )  # fmt: skip


@pytest_asyncio.fixture(loop_scope="session")
async def tab(browser: Browser) -> AsyncIterator[Tab]:
    async with browser.tab() as tab:
        await tab.set_viewport(1280)
        await tab.call("Network.clearBrowserCookies")
        yield tab
        assert tab.problems == []


async def authenticate(tab: Tab, account: str) -> None:
    """Fill in the provider's sign-in page, and consent."""
    await tab.until("document.querySelector('[name=login]')")
    await tab.type("[name=login]", account)
    await tab.type("[name=password]", "any")
    await tab.enter()
    await tab.until("document.querySelector('[name=prompt][value=consent]')")
    await tab.tab_to("button[type=submit]")
    await tab.enter()


async def choose_provider(tab: Tab, company: Company, place: str = "") -> None:
    await tab.open(company.ui + place)
    await tab.wait_for_text("Sign in with Example Inc.")
    await tab.tab_to("#providers button")
    await tab.enter()
