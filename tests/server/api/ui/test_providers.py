"""The manual's recipe with each provider profile, in the web UI and with ``kvnode login``.

The node always has ``HTTPS_PROXY``. A provider behind the proxy drops the node's direct connections.
"""

import json
import re
import shutil
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import pytest_asyncio
import yaml

from kvnode.common.tls.authority import make_ca, make_certificate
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
from tests.server.api.ui.provider_profiles import PROFILES, Profile
from tests.support.ports import free_ports
from tests.support.processes import LONG_TIMEOUTS, Cluster, running_cluster
from tests.support.waiting import block_until

__all__ = ["tab"]

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="session")]

MANUAL = RECIPE.parents[1] / "docs/operations"
PROXY_SOURCE = "127.0.0.2"
CA = make_ca()
IN_CI = ("client-secret-post", True)
"""This case sends all four kinds of request through the proxy."""


class Proxy(NamedTuple):
    url: str
    log: Path


@pytest.fixture(scope="module")
def proxy(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Proxy]:
    if not shutil.which("tinyproxy"):
        pytest.skip("needs Tinyproxy (package tinyproxy-bin)")
    (port,) = free_ports(1)
    file = tmp_path_factory.mktemp("proxy") / "tinyproxy.conf"
    file.write_text(
        f"Port {port}\nListen 127.0.0.1\nBind {PROXY_SOURCE}\nBasicAuth kvnode password\nLogLevel Info\n"
    )
    log = file.with_suffix(".log")
    with (
        log.open("wb") as output,
        subprocess.Popen(["tinyproxy", "-d", "-c", file], stdout=output, stderr=output) as process,
    ):
        try:
            block_until(lambda: "Accepting connections" in log.read_text(), log.read_text)
            yield Proxy(f"http://kvnode:password@127.0.0.1:{port}", log)
        finally:
            process.kill()


@pytest_asyncio.fixture(loop_scope="session", scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory, proxy: Proxy) -> AsyncIterator[Cluster]:
    (settings,) = re.findall("--acl-enabled.*", RECIPE.read_text())
    assert settings in (MANUAL / "sign-in.md").read_text()
    flags = [*settings.split(), f"--acl-initial-management={MANAGEMENT}", *LONG_TIMEOUTS]
    environment = {
        "https_proxy": proxy.url,
        "no_proxy": "",
    }  # lower case overrides the machine's own
    async with running_cluster(
        tmp_path_factory.mktemp("providers"), 1, flags=flags, environment=environment
    ) as cluster:
        cluster.session.headers["X-Consul-Token"] = MANAGEMENT
        await cluster.ready()
        yield cluster


@contextmanager
def company_with(cluster: Cluster, directory: Path, **settings: object) -> Iterator[Company]:
    """Run a provider that serves HTTPS."""
    port, callback_port = free_ports(2)
    node = cluster.nodes[0]
    redirects = [
        f"http://page.test:{node.http_port}/ui/oidc/callback",
        f"http://127.0.0.1:{callback_port}/oidc/callback",
    ]
    pair = make_certificate(CA, "provider", ["127.0.0.1"])
    tls = {"cert": pair.cert.decode(), "key": pair.key.decode()}
    provider = Provider(port, redirects, directory / "provider.log", tls=tls, **settings)
    provider.start()
    try:
        yield Company(cluster, provider, node.url, callback_port)
    finally:
        provider.stop()


async def apply_recipe(
    company: Company, directory: Path, config: dict[str, Any], pattern: str = ""
) -> str:
    """Edit and apply the recipe, and return the command's warnings."""
    (directory / "secret").write_text(CLIENT_SECRET + "\n")
    recipe = yaml.safe_load(RECIPE.read_text())
    recipe["AuthMethods"][0]["Config"] |= {
        "OIDCDiscoveryURL": company.provider.url,
        "OIDCDiscoveryCACert": CA.cert.decode(),
        "OIDCClientSecret": f"@{directory}/secret",
        "AllowedRedirectURIs": [company.ui + "oidc/callback", "http://127.0.0.1/oidc/callback"],
        **config,
    }
    if pattern:
        recipe["BindingRules"][0]["BindPattern"] = pattern
    file = directory / "access.yaml"
    file.write_text(yaml.dump(recipe))
    code, output = await company.run(
        "acl", "apply", f"--token={MANAGEMENT}", "--owner=platform", "--prune", file
    )
    assert code == 0, output
    return "\n".join(re.findall("warning: .*", output))


def documented(profile: Profile) -> tuple[str, dict[str, Any]]:
    """Return the pattern and the ``Config`` of a provider's row in the manual."""
    page = (MANUAL / "acls/providers.md").read_text()
    (row,) = re.findall(rf"^\| \[?{profile.row}.*", page, re.MULTILINE)
    group, pattern, *changes = re.findall("`(.*?)`", row)
    assert any(group in values for values in profile.member.values())
    return pattern, yaml.safe_load("\n".join(changes)) or {}


async def reset(tab: Tab) -> None:
    await tab.call("Security.setIgnoreCertificateErrors", ignore=True)
    await tab.call("Network.clearBrowserCookies")


async def login_in_browser(company: Company, tab: Tab, account: str) -> None:
    await reset(tab)
    await choose_provider(tab, company)
    await authenticate(tab, account)


async def login_with_command(company: Company, tab: Tab, sink: Path) -> str:
    """Sign in to the account that has the name of the token's file, and return the messages."""
    await reset(tab)
    async with company.login(sink, BROWSER="echo") as process:
        await tab.open((await process.stdout.readline()).decode().strip())
        await authenticate(tab, sink.name)
        messages = (await process.communicate())[1].decode()
    assert (process.returncode == 0) == ("signed in as" in messages)
    assert "set KVNODE_HTTP_TOKEN" not in messages
    return messages


@pytest.mark.gate
@pytest.mark.parametrize(
    ("profile", "is_proxied"),
    [
        pytest.param(
            profile,
            is_proxied,
            id=f"{name}-{'proxy' if is_proxied else 'direct'}",
            marks=() if (name, is_proxied) == IN_CI else pytest.mark.soak,
        )
        for name, profile in PROFILES.items()
        for is_proxied in (False, True)
    ],
)
async def test_profile_gives_only_the_members_team_or_names_its_error(
    cluster: Cluster, proxy: Proxy, tab: Tab, tmp_path: Path, *, profile: Profile, is_proxied: bool
) -> None:
    pattern, config = documented(profile)
    config |= profile.config
    accounts = {"alice": {"name": "Alice", **profile.member}}
    source = PROXY_SOURCE if is_proxied else None
    tunnels = proxy.log.read_text().count("CONNECT 127.0.0.1")
    with company_with(
        cluster, tmp_path, accounts=accounts, proxyAddress=source, **profile.behavior
    ) as company:
        if is_proxied:
            assert "may need UseProxy" in await apply_recipe(company, tmp_path, config, pattern)
            config["UseProxy"] = True
        assert await apply_recipe(company, tmp_path, config, pattern) == ""

        await login_in_browser(company, tab, "alice")
        await tab.wait_for_text(profile.error or "You may write under")
        assert await tab.texts("#own-folders a") == ([] if profile.error else ["teams/shop/"])
        messages = await login_with_command(company, tab, tmp_path / "alice")
    assert (profile.error or "you may write under teams/shop/\n") in messages
    assert (proxy.log.read_text().count("CONNECT 127.0.0.1") > tunnels) == is_proxied
    failures = cluster.nodes[0].events("auth_provider_request_failed")
    assert profile.logged in str(
        [each for each in failures if each["url"].startswith(company.provider.url)]
    )


@pytest.mark.gate
async def test_recipe_isolates_teams_and_tells_others_why_they_get_nothing(
    cluster: Cluster, tab: Tab, tmp_path: Path
) -> None:
    groups = {"alice": ["/shop"], "bob": ["/shop-api"], "root": ["/kvnode-admins"], "guest": []}
    accounts = {name: {"groups": [*own, "Everyone"]} for name, own in groups.items()}
    with company_with(cluster, tmp_path, accounts=accounts) as company:
        assert await apply_recipe(company, tmp_path, {}) == ""
        await login_in_browser(company, tab, "guest")
        await tab.wait_for_text('"Everyone" does not match the pattern')
        await login_in_browser(company, tab, "alice")
        await tab.wait_for_text("You may write under")
        assert await tab.run("location.hash") == "#/teams/shop/"
        (tmp_path / "alice").write_text(await tab.run("sessionStorage.getItem('kvnode-token')"))
        accessor = await tab.run("sessionStorage.getItem('kvnode-oidc-accessor')")
        for name, message in (
            ("bob", "under teams/shop-api/"),
            ("root", "in all folders"),
            ("guest", '"Everyone" does not match'),
        ):
            assert message in await login_with_command(company, tab, tmp_path / name)
    assert not (tmp_path / "guest").exists()

    async def put(person: str, path: str, status: int = 200, **fields: str) -> str:
        headers = {"X-Consul-Token": (tmp_path / person).read_text()}
        async with cluster.session.put(
            f"{company.url}/v1/{path}", json=fields, headers=headers
        ) as response:
            assert response.status == status, (path, await response.text())
            return (await response.text()).strip()

    session = json.loads(await put("bob", "session/create"))["ID"]
    assert await put("bob", f"kv/teams/shop-api/lock?acquire={session}") == "true"
    await put("bob", "agent/service/register", Name="shop-api")
    for path in (
        f"session/destroy/{session}",
        f"kv/teams/shop/lock?acquire={session}",
        f"kv/teams/shop-api/lock?release={session}",
        "agent/service/deregister/shop-api",
    ):
        await put("alice", path, 403)
    await put("bob", f"session/destroy/{session}")
    code, output = await company.run(
        "lock", f"--token-file={tmp_path}/alice", "teams/shop/deploy", "true"
    )
    assert code == 0, output

    code, output = await company.run(
        "acl",
        "binding-rule",
        "explain",
        f"--token-file={tmp_path}/root",
        f"--accessor-id={accessor[:8]}",
    )
    assert code == 0, output
    for line in ("Binds: shop", 'Skipped: "Everyone"', "the selector does not match"):
        assert line in output
