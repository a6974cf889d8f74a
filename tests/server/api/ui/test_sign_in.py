"""People sign in through an independent OIDC provider, with HAProxy in front of three nodes.

The cluster's ACLs are those that the chart renders from its production values and those in the manual.
"""

import json
import os
import re
import socket
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio
import yaml

from tests.server.api.ui.browser import Tab
from tests.server.api.ui.company import (
    CLIENT_SECRET,
    MANAGEMENT,
    RECIPE,
    Company,
    Provider,
    authenticate,
    choose_provider,
    tab,
)
from tests.support.deployment import charts
from tests.support.haproxy import haproxy
from tests.support.ports import free_ports
from tests.support.processes import LONG_TIMEOUTS, running_cluster
from tests.support.waiting import until

__all__ = ["tab"]

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="session")]

ALICE = "Alice <img src=x> Müller"
ACCOUNTS = {
    "alice": {"name": ALICE, "groups": ["/shop", "Domain Users"]},
    "bob": {"name": "Bob Ng", "groups": ["/billing"]},
    "guest": {"name": "Guest", "groups": []},
}


def chart_values() -> str:
    """Return the manual's values, with the recipe copied into them as the manual describes."""
    page = (charts.ROOT / "docs/operations/sign-in.md").read_text()
    (values,) = map(yaml.safe_load, re.findall(r"```yaml\n(.*?)```", page, re.DOTALL))
    recipe = yaml.safe_load(RECIPE.read_text())
    (method,) = recipe["AuthMethods"]
    for rule in recipe["BindingRules"]:
        del rule["AuthMethod"]
    oidc = {
        "enabled": True,
        "displayName": method["DisplayName"],
        "discoveryURL": method["Config"]["OIDCDiscoveryURL"],
        "clientID": method["Config"]["OIDCClientID"],
        "existingSecret": "kvnode-oidc",
        "allowedRedirectURIs": method["Config"]["AllowedRedirectURIs"],
        "listClaimMappings": method["Config"]["ListClaimMappings"],
        "bindingRules": recipe["BindingRules"],
    }
    values["acl"] = {"templates": recipe["Templates"], "roles": recipe["Roles"], "oidc": oidc}
    return yaml.dump(values)


def access_document(replacements: dict[str, str], secrets: Path) -> str:
    """Return the file that the chart's ACL Job applies, with its mounted Secrets in a directory."""
    values = chart_values()
    for documented, actual in replacements.items():
        assert documented in values
        values = values.replace(documented, actual)
    production = ("template", "kvnode", f"--values={charts.CHART / 'values-production.yaml'}")
    done = charts.helm(charts.HELMS[-1], production, values)
    assert done.returncode == 0, done.stderr
    document = charts.the(charts.parsed(done.stdout), "ConfigMap", "kvnode-acl")["data"][
        "access.json"
    ]
    (secrets / "client-secret").write_text(CLIENT_SECRET + "\n")
    for digit, name in enumerate(("metrics", "jobs"), 2):
        (secrets / name).write_text(MANAGEMENT.replace("1", str(digit)))
    return re.sub("@/etc/kvnode/(acl|oidc)/", f"@{secrets}/", document)


@pytest_asyncio.fixture(loop_scope="session", scope="module")
async def company(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Company]:
    directory = tmp_path_factory.mktemp("sign-in")
    balancer_port, provider_port, callback_port = free_ports(3)
    ui, local = f"http://page.test:{balancer_port}", f"http://127.0.0.1:{callback_port}"
    redirects = [f"{ui}/ui/oidc/callback", f"{local}/oidc/callback"]
    provider = Provider(provider_port, redirects, directory / "provider.log", accounts=ACCOUNTS)
    addresses = {
        "https://login.example.com": provider.url,
        "https://kv.example.com": ui,
        "http://localhost:8550": local,
    }
    (directory / "access.json").write_text(access_document(addresses, directory))
    flags = ["--acl-enabled", "--acl-default-policy=deny", f"--acl-initial-management={MANAGEMENT}"]
    async with running_cluster(directory, flags=[*flags, *LONG_TIMEOUTS]) as cluster:
        cluster.session.headers["X-Consul-Token"] = MANAGEMENT
        await cluster.ready()
        with haproxy(directory, balancer_port, cluster.nodes) as url:
            company = Company(cluster, provider, url, callback_port)
            code, output = await company.run(
                "acl", "apply", f"--token={MANAGEMENT}", directory / "access.json"
            )
            assert code == 0, output
            provider.start()
            try:
                yield company
            finally:
                provider.stop()


async def test_member_of_a_new_team_changes_a_key_under_her_name_and_cannot_read_other_teams(
    company: Company, tab: Tab
) -> None:
    cluster = company.cluster
    await cluster.write(cluster.nodes[0], "teams/shop/color", "red")
    await cluster.write(cluster.nodes[0], "teams/billing/rate", "confidential")

    await choose_provider(tab, company, "#/teams/shop/color")
    await authenticate(tab, "alice")
    await tab.until("document.getElementById('value')?.value === 'red'")
    assert await tab.run("location.href") == company.ui + "#/teams/shop/color"
    assert await tab.texts("#access") == [ALICE]
    await tab.type("#value", "green")
    await tab.click("#save")
    await tab.wait_for_text("Saved.")
    await tab.click("#past summary")
    await tab.until(f"document.getElementById('revisions').innerText.includes({json.dumps(ALICE)})")
    assert not await tab.run("!!document.querySelector('img[src=x]')")

    await tab.open(company.ui + "#/teams/billing/rate")
    await tab.wait_for_text("Permission denied")
    assert "confidential" not in await tab.run("document.body.innerText")

    secret = await tab.run("sessionStorage.getItem('kvnode-token')")
    await tab.click("#access")
    await tab.click("#sign-out")
    await tab.wait_for_text("Sign in with Example Inc.")
    assert (
        "ACL not found"
        in (await company.run("kv", "get", f"--token={secret}", "teams/shop/color"))[1]
    )

    events = [event for node in cluster.nodes for event in node.events("access_granted")]
    (login,) = [each for each in events if each["to"] == "login" and each["subject"] == "alice"]
    assert (login["person"], login["issuer"]) == (ALICE, company.provider.url)
    _, log = await company.run("kv", "log", f"--token={MANAGEMENT}", "teams/shop/")
    assert f"{ALICE} ({login['accessor'][:8]})" in log
    _, history = await company.run("kv", "history", f"--token={MANAGEMENT}", "teams/shop/color")
    assert f"{login['accessor']}  {ALICE}" in history


@pytest.mark.gate
async def test_unsaved_edit_outlasts_a_second_sign_in(company: Company, tab: Tab) -> None:
    cluster = company.cluster
    await cluster.write(cluster.nodes[0], "teams/shop/size", "small")
    await choose_provider(tab, company, "#/teams/shop/size")
    await authenticate(tab, "alice")
    await tab.until("document.getElementById('value')?.value === 'small'")
    await tab.type("#value", "large")
    secret = await tab.run("sessionStorage.getItem('kvnode-token')")
    logout = f"{cluster.nodes[0].url}/v1/acl/logout"
    await cluster.session.post(logout, headers={"X-Consul-Token": secret})
    await tab.run("importModule('freshness.js').then(({ renew }) => renew())")
    await tab.click("#providers button")  # the provider still has her session
    await tab.click("#save")
    await tab.wait_for_text("Saved.")
    assert await cluster.get(cluster.nodes[0], "teams/shop/size") == "large"
    assert tab.dialogs.empty()


@pytest.mark.gate
async def test_failed_sign_in_explains_itself_and_gives_no_token(
    company: Company, tab: Tab
) -> None:
    await tab.open(company.ui + "oidc/callback?code=theirs&state=theirs")
    await tab.wait_for_text("did not start in this browser tab")

    await tab.click("#providers button")
    await tab.until("document.querySelector('a[href$=abort]')")
    await tab.tab_to("a[href$=abort]")
    await tab.enter()
    await tab.wait_for_text('the provider reports "End-User aborted interaction"')

    await tab.click("#providers button")
    await authenticate(tab, "guest")
    await tab.wait_for_text("no binding rule matches your account")
    assert await tab.run("sessionStorage.length") == 0


@pytest.mark.gate
async def test_login_command_opens_a_browser(company: Company, tab: Tab, tmp_path: Path) -> None:
    sink = tmp_path / "token"
    async with company.login(sink, BROWSER="echo") as process:
        await tab.open((await process.stdout.readline()).decode().strip())
        stray = f"http://127.0.0.1:{company.callback_port}/oidc/callback?code=x&state=x"
        async with company.cluster.session.get(stray) as response:
            assert response.status == 404
        await authenticate(tab, "bob")
        await tab.wait_for_text("You can close this tab")
        assert b"signed in as Bob Ng" in (await process.communicate())[1]
    assert (process.returncode, sink.stat().st_mode & 0o777) == (0, 0o600)
    assert (await company.run("kv", "put", f"--token-file={sink}", "teams/billing/a", "1"))[0] == 0


@pytest.mark.gate
async def test_login_command_without_a_display_reads_the_pasted_address(
    company: Company, tab: Tab, tmp_path: Path
) -> None:
    # The port is taken but refuses connections, as if the browser ran on another machine.
    with socket.socket() as taken:
        taken.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        taken.bind(("127.0.0.1", company.callback_port))
        taken.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
        async with company.login(tmp_path / "token") as process:
            prompt = await process.stderr.readuntil(b"press Enter:")
            await tab.open(re.search(r"http://\S+", prompt.decode())[0])
            await authenticate(tab, "bob")
            await tab.until("location.protocol === 'chrome-error:'")
            address = (await tab.call("Page.getNavigationHistory"))["entries"][-1]["url"]
            _, messages = await process.communicate(f"a typo\n{address}\n".encode())
    assert b"That is not the address" in messages
    assert b"signed in as Bob Ng" in messages
    assert process.returncode == 0


@pytest.mark.gate
async def test_sign_in_fails_while_the_provider_is_down_and_works_with_its_new_key(
    company: Company, tab: Tab, tmp_path: Path
) -> None:
    async def status_of(node) -> int:
        body = {"AuthMethod": "sso", "RedirectURI": company.ui + "oidc/callback"}
        async with company.cluster.session.post(
            f"{node.url}/v1/acl/oidc/auth-url", json=body
        ) as response:
            return response.status

    async def all_respond(status: int) -> bool:
        return {await status_of(node) for node in company.cluster.nodes} == {status}

    await until(lambda: all_respond(200), "every node has the old key")
    company.provider.stop()
    try:
        await until(lambda: all_respond(500), "every node has noticed the outage")
        await choose_provider(tab, company)
        await tab.wait_for_text("cannot query its provider: the server cannot be reached")
        async with company.login(tmp_path / "token") as process:
            assert b"cannot query its provider" in (await process.communicate())[1]
        assert process.returncode != 0
        assert os.listdir(tmp_path) == []
    finally:
        company.provider.start()
    await until(lambda: all_respond(200), "every node has noticed its end")
    await tab.click("#providers button")
    await authenticate(tab, "bob")
    await tab.until("document.getElementById('access')?.textContent === 'Bob Ng'")
