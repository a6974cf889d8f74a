"""Text that curl, requests or a browser stores under ``/kv`` is read back unchanged by all three."""

import asyncio
import json
import subprocess

import pytest
import requests

from tests.server.api.ui.browser import Browser
from tests.support.processes import Cluster
from tests.support.waiting import HANG_S

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="session")]

CITIES = ("Zürich", "Київ", "القاهرة", "दिल्ली", "東京")


async def curl(*arguments: str) -> str:
    return (await asyncio.to_thread(subprocess.check_output, ["curl", "-fsS", *arguments])).decode()


async def with_requests(method: str, url: str, body: str = "") -> str:
    response = await asyncio.to_thread(
        requests.request, method, url, data=body.encode(), timeout=HANG_S
    )
    return response.text


async def test_text_in_five_scripts_makes_the_round_trip(browser: Browser, nodes: Cluster) -> None:
    base = nodes.nodes[0].url
    async with browser.tab() as writer, browser.tab() as reader:
        await writer.open(f"{base}/health/live")
        for city in CITIES:
            folder = f"{base}/kv/cities/{city}"
            await curl("-d", city, f"{folder}/curl")
            await with_requests("POST", f"{folder}/requests", city)
            options = json.dumps({"method": "POST", "body": city})
            await writer.run(f"fetch('{folder}/browser', {options}).then((sent) => sent.text())")
            for client in ("curl", "requests", "browser"):
                url = f"{folder}/{client}"
                await reader.open(url)
                shown = await reader.run("document.body.innerText")
                assert [await curl(url), await with_requests("GET", url), shown] == [city] * 3
            await reader.open(f"{folder}/?keys")
            assert city in await reader.run("document.body.innerText")
            assert city in await with_requests("GET", f"{folder}/?keys")
