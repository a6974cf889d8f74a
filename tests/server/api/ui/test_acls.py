"""Browser tests of signing in, of managing ACLs, and of the UI as a limited token sees it."""

from contextlib import suppress
from pathlib import Path

import aiohttp
import pytest

from tests.server.api.ui.browser import Browser, Tab
from tests.server.api.ui.sites import Site
from tests.server.api.ui.with_acls import MANAGEMENT, call, nodes, sign_in, token_for
from tests.support.processes import running_cluster

__all__ = ["nodes"]

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="session")]


async def use(tab: Tab, selector: str, text: str = "") -> None:
    """Reach a control with Tab, then type into it or press Enter."""
    await tab.tab_to(selector)
    await (tab.call("Input.insertText", text=text) if text else tab.enter())


async def test_sign_in_opens_the_link_and_applies_only_to_its_tab(
    site: Site, browser: Browser
) -> None:
    tab, link = site.tab, f"{site.url}/ui/#/{site.prefix}a"
    await site.put("a", "hush")
    await tab.open(link)
    for typed, problem in (("wrong", "does not exist or has expired"), ("“x”", "only ASCII")):
        await tab.type("#token", typed)
        await tab.enter()
        await tab.wait_for_text(problem)
    await tab.type("#token", f" {MANAGEMENT} ")
    await tab.enter()
    await tab.until("document.getElementById('value').value === 'hush'")

    async with browser.tab() as other:
        await other.open(link)
        await other.click("#anonymous")
        await other.wait_for_text("Permission denied: your token lacks key:")
        await other.wait_for_text("No keys are visible")

    await tab.click("#access")
    await tab.click("#rights summary")
    await tab.until("document.querySelector('#rights pre').innerText.includes('write')")
    await tab.run("window.isOld = true")
    await tab.click("#sign-out")
    await tab.until("!window.isOld && document.getElementById('token')?.checkVisibility()")
    assert not await tab.run("sessionStorage.length || document.body.innerHTML.includes('hush')")


_UNCONFIRMED_ACLS = """
const send = window.fetch;
window.fetch = async (path, options) => (/[?&]stale/.test(path)
  ? new Response("No cluster leader has confirmed this node's ACLs", {
    status: 500, headers: { "X-Kvnode-Error-Reason": "acls_unconfirmed" },
  }) : send(path, options));
"""
"""Rejects stale reads, as a node with ACLs does after 31 s without a leader."""


async def test_operator_can_sign_in_and_see_the_members_during_a_long_outage(site: Site) -> None:
    await site.tab.call("Page.addScriptToEvaluateOnNewDocument", source=_UNCONFIRMED_ACLS)
    await sign_in(site, MANAGEMENT, "#cluster")
    await site.tab.wait_for_text("1 of 1")
    assert await site.tab.texts("#access") == ["Token not verified"]
    assert await site.tab.run("document.getElementById('stale-switch').hidden")


async def test_token_for_keys_alone_lands_on_the_keys(site: Site) -> None:
    token = await token_for(site, 'key_prefix "" { policy = "read" }')
    await sign_in(site, token["SecretID"], "")
    await site.tab.until("document.getElementById('keys-view').checkVisibility()")


@pytest.mark.parametrize(
    ("folders", "link", "title"),
    [("a/", "", "a/ · Keys"), ("a/ b/", "", "Keys"), ("c/", "#overview", "Overview")],
)
async def test_team_member_lands_on_the_folder_unless_a_link_names_a_view(
    site: Site, folders: str, link: str, title: str
) -> None:
    site.prefix = f"team-{folders.replace('/', '').replace(' ', '')}/"
    rules = [f'key_prefix "{folder}" {{ policy = "write" }}' for folder in folders.split()]
    token = await token_for(site, " ".join([*rules, 'node_prefix "" { policy = "read" }']))
    await sign_in(site, token["SecretID"], link)
    await site.tab.until(f"document.title === '{title} · kvnode'")
    assert await site.tab.texts("#own-folders a") == folders.split()


@pytest.mark.parametrize("viewer", ["operator", "member"])
async def test_author_filter_finds_each_name_that_the_page_shows(site: Site, viewer: str) -> None:
    tab, site.prefix = site.tab, f"authors-{viewer}/"
    token = await token_for(site, f'key_prefix "{site.prefix}" {{ policy = "write" }}')
    fields = {"Description": f"The {viewer}", "Policies": token["Policies"]}
    secret = (await call(site, "PUT", "acl/token", fields))["SecretID"]
    await site.put("a", "1", f"token={secret}")
    await site.put("b", "1", f"token={token['SecretID']}")
    await sign_in(site, secret if viewer == "member" else MANAGEMENT, f"#changes/{site.prefix}")
    await tab.wait_for_text(f"{site.prefix}b")
    for name, key in zip(await tab.texts("td[data-label=By]"), "ba", strict=True):
        for typed, shown in (("nobody", "No changes match"), (name, site.prefix + key)):
            await tab.type("#changes-author", typed)
            await tab.enter()
            await tab.wait_for_text(shown)
        assert await tab.texts("td[data-label=By]") == [name]


async def test_token_name_does_not_cover_the_health_on_a_phone(site: Site) -> None:
    await site.tab.set_viewport(360)
    await sign_in(site, MANAGEMENT, "")
    await site.tab.wait_for_text("Initial Management Token")
    edges = await site.tab.run("""(() => {
      document.getElementById('health').textContent = '12 services degraded';
      return ['health', 'access', 'refresh']
        .map((id) => document.getElementById(id).getBoundingClientRect())
        .flatMap(({ left, right }) => [left, right]);
    })()""")
    assert edges == sorted(edges)
    assert edges[-1] <= 360


async def test_policy_role_and_token_are_created_with_the_keyboard(site: Site) -> None:
    tab, text = site.tab, "<b>deploy</b>"
    await sign_in(site, MANAGEMENT, "#acls/policies")
    await use(tab, "[aria-label='New policy']")
    await use(tab, "[name=Name]", "deploy")
    await use(tab, "[name=Rules]", f'key_prefix "{site.prefix}" {{ policy = "write"')
    await use(tab, "#acl-save")
    await tab.until("document.getElementById('acl-problem').textContent")
    await tab.tab_to("[name=Rules]")
    await tab.press("End", 35, modifiers=2)
    await tab.call("Input.insertText", text=" }")
    await use(tab, "#acl-save")
    await tab.wait_for_text("Saved the policy.")
    linked = await call(site, "GET", "acl/policy/name/deploy")

    await use(tab, "a[href='#acls/roles']")
    await use(tab, "[aria-label='New role']")
    await use(tab, "[name=Name]", "deployer")
    await tab.tab_to(f"[value='{linked['ID']}']")
    await tab.press(" ", 32, " ")
    await use(tab, "#acl-save")
    await tab.wait_for_text("Saved the role.")

    await use(tab, "a[href='#acls/tokens']")
    await use(tab, "[aria-label='New token']")
    await use(tab, "[name=Description]", text)
    await tab.tab_to("#acl-roles input")
    await tab.press(" ", 32, " ")
    await use(tab, "[name=ExpirationTTL]", "8 H")
    await tab.enter()
    await tab.wait_for_text("The web UI never shows it again.")
    headers = {"X-Consul-Token": await tab.run("document.getElementById('secret').value")}
    await tab.press("Escape", 27)
    await tab.wait_for_text("role: deployer")

    address = f"{site.url}/v1/kv/{site.prefix}a"
    async with site.nodes.session.put(address, data="one", headers=headers) as response:
        assert response.status == 200
    await site.open("a")
    await use(tab, "#past summary")
    await tab.wait_for_text(f"put by {text}")

    await use(tab, "a[href='#acls']")
    tab.accepts_dialogs = True
    await use(tab, f"[aria-label='Delete {text}']")
    await tab.wait_for_text(f"Deleted {text}.")
    async with site.nodes.session.get(address, headers=headers) as response:
        assert response.status == 403


async def test_template_is_created_edited_and_deleted(site: Site) -> None:
    tab, path = site.tab, "acl/templated-policy/name/team"
    await sign_in(site, MANAGEMENT, "#acls/templates")
    await tab.wait_for_text("builtin/service")
    await tab.click("[aria-label='New template']")
    await tab.type("[name=Name]", "team")
    await tab.type("[name=Rules]", 'key "teams/{{.Name}}/*" { policy = "write" }')
    await tab.click("#acl-save")
    await tab.wait_for_text("has no wildcard")

    rules = 'key_prefix "teams/{{.Name}}/" { policy = "write" }'
    await tab.click("[aria-label='Edit team']")
    await tab.type("[name=Rules]", rules)
    await tab.click("#acl-save")
    await tab.wait_for_text("Saved the template.")
    assert (await call(site, "GET", path))["Template"] == rules

    tab.accepts_dialogs = True
    await tab.click("[aria-label='Delete team']")
    await tab.wait_for_text("Deleted team.")
    assert "team" not in await call(site, "GET", "acl/templated-policies")


async def test_templates_and_node_identities_are_attached_and_shown(site: Site) -> None:
    tab = site.tab
    await sign_in(site, MANAGEMENT, "#acls")
    await tab.click("[aria-label='New token']")
    await tab.type("[name='template:builtin/service']", "web, api")
    await tab.click("[name='template:builtin/dns']")
    await tab.type("[name=NodeIdentities]", "host:dc1")
    await tab.enter()
    await tab.until("document.activeElement.matches('[name=Description]:invalid')")
    await tab.type("[name=Description]", "templated")
    for expiry, problem in (("soon", "“soon” is not a duration"), ("5s", "between one minute")):
        await tab.type("[name=ExpirationTTL]", expiry)
        await tab.enter()
        await tab.wait_for_text(problem)
    await tab.type("[name=ExpirationTTL]", "1h")
    await tab.enter()
    await tab.wait_for_text("Token created")
    secret = await tab.run("document.getElementById('secret').value")
    await tab.press("Escape", 27)
    await tab.click("[aria-label='Edit templated']")
    await tab.type("[name=Description]", "still templated")
    await tab.enter()
    await tab.wait_for_text("Saved the token.")

    await tab.run(f"sessionStorage.setItem('kvnode-token', '{secret}')")
    await tab.open(f"{site.url}/ui/?reloaded#acls")
    await tab.wait_for_text("lacks acl:read")
    await tab.click("#access")
    await tab.wait_for_text("node: host")
    grants = {"node: host", "builtin/dns", "builtin/service web", "builtin/service api"}
    assert set(await tab.texts("#rights .tag")) == grants


async def test_built_in_policy_is_read_only_and_cancel_protects_typed_rules(site: Site) -> None:
    tab = site.tab
    await sign_in(site, MANAGEMENT, "#acls/policies")
    await tab.click("[aria-label='View global-management']")
    await tab.wait_for_text("View policy")
    assert await tab.texts("#acl-box button") == ["Cancel"]
    await tab.click("#acl-box [data-close]")
    await tab.click("[aria-label='New policy']")
    await tab.type("[name=Rules]", 'operator = "read"')
    await tab.click("#acl-box [data-close]")
    assert await tab.next_dialog() == "Discard unsaved changes to this policy?"
    assert await tab.run("document.getElementById('acl-box').open")


async def test_editing_preserves_other_fields_and_detects_concurrent_changes(site: Site) -> None:
    tab = site.tab
    before = await call(site, "PUT", "acl/token", {
        "Description": "old", "ExpirationTTL": "1h",
        "ServiceIdentities": [{"ServiceName": "web", "Datacenters": ["dc1"]}],
        "NodeIdentities": [{"NodeName": "n", "Datacenter": "dc1"}],
    })  # fmt: skip
    path = f"acl/token/{before['AccessorID']}"
    await sign_in(site, MANAGEMENT, "#acls")
    await tab.click("[aria-label='Edit old']")
    await tab.type("[name=Description]", "new")
    await tab.enter()
    await tab.wait_for_text("Saved the token.")
    after = await call(site, "GET", path)
    changed = {name for name in before if before[name] != after.get(name)}
    assert changed == {"Description", "Hash", "ModifyIndex"}

    await tab.click("[aria-label='Edit new']")
    await tab.type("[name=Description]", "mine")
    await call(site, "PUT", path, {"Description": "theirs"})
    await tab.enter()
    await tab.wait_for_text("Not saved: another client changed this token.")
    assert (await call(site, "GET", path))["Description"] == "theirs"


async def test_limited_token_is_offered_only_its_actions_and_told_what_is_hidden(
    site: Site,
) -> None:
    tab, prefix = site.tab, site.prefix
    for key in ("read/a", "write/a", "hidden"):
        await site.put(key, "one")
    token = await token_for(site, f"""
        key_prefix "{prefix}read/" {{ policy = "read" }}
        key_prefix "{prefix}write/" {{ policy = "write" }}""")  # fmt: skip
    await sign_in(site, token["SecretID"], f"#/{prefix}read/a")
    await tab.wait_for_text("Read-only: your token may not change this key.")
    await tab.click("#past summary")
    await tab.wait_for_text("put by Initial Management Token")
    assert await tab.texts("main button") == ["Deleted keys", "Export", "Copy…", "Copy", "Diff"]
    assert await tab.run("document.getElementById('value').readOnly")

    await site.open("write/a")
    await tab.wait_for_text("Move…")
    offered = set(await tab.texts("main button"))
    assert {"New key", "Delete…", "Delete", "Save"} <= offered
    assert "Erase earlier values…" not in offered

    for place, notice in {
        f"/{prefix}": "Your token may not read every key here",
        "overview": "The graphs are hidden, because your token lacks agent:read.",
        "services": "your token does not have service:read and node:read",
        "locks": "Some sessions may be hidden",
        "cluster": "The members are hidden, because your token lacks operator:read.",
        "acls": "hidden, because your token lacks acl:read.",
    }.items():
        await tab.run(f"location.hash = '#{place}'")
        await tab.wait_for_text(notice)
        assert await tab.texts("#page button") == []
    assert await tab.texts("#health") == ["no visible problems"]

    await call(site, "DELETE", f"acl/token/{token['AccessorID']}")
    await tab.wait_for_text("Your token has expired or was deleted.")


async def test_read_only_operator_cannot_change_acls_or_download_snapshots(site: Site) -> None:
    tab = site.tab
    token = await token_for(site, 'acl = "read" operator = "read"')
    await tab.set_viewport(390)
    await sign_in(site, token["SecretID"], "#cluster")
    await tab.wait_for_text("Replicas")
    assert await tab.texts("main button") == []
    await tab.click("a[href='#acls']")
    await tab.wait_for_text("your token")
    assert set(await tab.texts("main button")) == {"View"}
    assert await tab.run("document.documentElement.scrollWidth <= 390")
    await tab.click("main td button")
    await tab.wait_for_text("View token")
    assert await tab.texts("#acl-box button") == ["Cancel"]


async def test_undo_writes_only_the_keys_that_the_token_may_change(site: Site) -> None:
    index = await site.write({"hidden": "new", "mine": "new", "theirs": "new"})
    rules = f'key "{site.prefix}mine" {{ policy = "write" }} key "{site.prefix}theirs" {{ policy = "read" }}'
    await sign_in(site, (await token_for(site, rules))["SecretID"], f"#changes/{site.prefix}")
    await site.tab.click(f"[aria-label='Review or undo write {index}']")
    await site.wait_for_text("neither shown nor undone")
    await site.tab.click("#review-do")
    await site.wait_for_text("Deleted 1 key.")
    await site.wait_for_text("theirs: your token may not change it")
    assert await site.values("hidden mine theirs") == ["new", None, "new"]


async def test_removing_the_last_management_token_is_confirmed_first(
    browser: Browser, tmp_path: Path
) -> None:
    flags = ["--acl-enabled", "--acl-default-policy=deny", "--dns-port=-1"]
    async with running_cluster(tmp_path, 1, flags=flags) as cluster, browser.tab() as tab:
        url = cluster.nodes[0].url

        async def bootstrap() -> bool:
            with suppress(aiohttp.ClientError):
                async with cluster.session.put(f"{url}/v1/acl/bootstrap") as response:
                    if response.ok:
                        secret = (await response.json())["SecretID"]
                        cluster.session.headers["X-Consul-Token"] = secret
            return "X-Consul-Token" in cluster.session.headers

        await cluster.until(bootstrap, "the ACLs are bootstrapped")
        site = Site(tab, cluster, "")
        await sign_in(site, cluster.session.headers["X-Consul-Token"], "#acls")
        await tab.click("[aria-label^='Edit Bootstrap']")
        await tab.click("#acl-policies input:checked")
        for accepts, text in ((False, "Nothing was changed"), (True, "Saved the token")):
            assert (await call(site, "GET", "acl/token/self"))["Policies"]
            tab.accepts_dialogs = accepts
            await tab.click("#acl-save")
            assert "No token could manage" in await tab.next_dialog()
            await tab.wait_for_text(text)
        assert not (await call(site, "GET", "acl/token/self")).get("Policies")


@pytest.mark.parametrize("viewer", ["team", "management"])
async def test_different_authors_have_different_names(site: Site, viewer: str) -> None:
    tab, site.prefix = site.tab, f"alike-{viewer}/"
    own = await token_for(site, f'key_prefix "{site.prefix}" {{ policy = "write" }}')
    anonymous = "acl/token/00000000-0000-0000-0000-000000000002"
    await call(site, "PUT", anonymous, {"Policies": own["Policies"]})
    secrets = [MANAGEMENT, "anonymous"]
    for number, description in enumerate(["", "", "twin", "twin", "Anonymous Token"]):
        accessor = f"aaaaaaaa-0000-4000-8000-{len(viewer):06}{number:06}"
        fields = {"AccessorID": accessor, "Description": description, "Policies": own["Policies"]}
        secrets.append((await call(site, "PUT", "acl/token", fields))["SecretID"])
    for number, secret in enumerate(secrets):
        address = f"{site.url}/v1/kv/{site.prefix}{'abcdefg'[number]}"
        async with site.nodes.session.put(address, headers={"X-Consul-Token": secret}) as response:
            assert response.ok
    await call(site, "PUT", anonymous, {"Policies": []})
    secret = own["SecretID"] if viewer == "team" else MANAGEMENT
    await sign_in(site, secret, f"#changes/{site.prefix}?fold=false")
    authors = "[title='Filter by this author']"
    await tab.until(f'document.querySelectorAll("{authors}").length === 7')
    names = await tab.texts(authors)
    assert len(set(names)) == 7
    assert names[-2:] == ["Anonymous Token", "Initial Management Token"]
    for name, key in ((names[0], "g"), (names[-2], "b")):
        await tab.type("#changes-author", name)
        await tab.enter()
        await tab.until(f"""document.querySelectorAll("{authors}").length === 1
          && document.getElementById('page-body').innerText.includes('{site.prefix}{key}')""")
