"""Browser tests that each row of a list keeps its own data, focus and state."""

import json

import pytest

from tests.server.api.ui.registrations import register
from tests.server.api.ui.sites import Site
from tests.server.api.ui.with_acls import MANAGEMENT, call, nodes, sign_in

__all__ = ["nodes"]

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="session")]

_LISTS = (
    ("#/p/", "#recent-writes li", ""),
    ("#/gone/", "#deletes-list li", "#filter"),
    ("#/log", "#revisions li", ""),
    ("#changes?of=admin&group=ACLs", ".admin-changes details", "#page-filter"),
    ("#changes/p/?fold=false", "#page tbody tr", "#page-filter"),
    ("#services", "#page tbody tr", "#page-filter"),
    ("#services/shared", "#page tbody tr", "#page-filter"),
    ("#nodes", "#page tbody tr", "#page-filter"),
    ("#locks", "#page tbody tr", "#page-filter"),
    ("#acls/tokens", "#page tbody tr", "#page-filter"),
    ("#acls/policies", "#page tbody tr", "#page-filter"),
    ("#acls/roles", "#page tbody tr", "#page-filter"),
    ("#usage/p/", "#page tbody tr", ""),
    ("#/p/", "#keys li", "#filter"),
)
"""The address, the rows and the filter of each list."""
_OPENERS = {"#/gone/": "#deleted", "#/log": "#past summary"}
_NAMES = "(row) => String([...new Set(row.textContent.match(/item\\d\\d/g))])"


async def add_item(site: Site, name: str) -> None:
    """Add a row to every list. Newer items have smaller numbers, so each moves the other rows."""
    rules = f'key "{name}" {{ policy = "read" }}'
    await call(site, "PUT", "acl/policy", {"Name": name, "Rules": rules})
    await call(site, "PUT", "acl/role", {"Name": name})
    await call(site, "PUT", "acl/token", {"Description": name})
    for service in (name, "shared"):
        await register(site, name, service, "passing")
    session = await call(site, "PUT", "session/create", {"Name": name})
    await site.put(name, name, f"acquire={session['ID']}")
    for method, key in (("PUT", "log"), ("PUT", f"gone/{name}"), ("DELETE", f"gone/{name}")):
        await call(site, method, f"kv/{key}", name)


async def test_every_list_is_filtered_and_refreshed_with_its_rows_open(site: Site) -> None:
    tab, site.prefix = site.tab, "p/"
    for name in ("item99", "item98"):
        await add_item(site, name)
    await sign_in(site, MANAGEMENT, "#cluster")
    newest = "item98"
    for number, (place, selector, field) in enumerate(_LISTS):
        rows = f"[...document.querySelectorAll({json.dumps(selector)})]"
        names = f"{rows}.map({_NAMES})"
        await tab.run(f"""new Promise((done) => {{
          onhashchange = () => done();
          location.hash === '{place}' ? done() : location.hash = '{place}';
        }})""")
        if place in _OPENERS:
            await tab.until(f"document.title.startsWith('{place[2:]}')")
            await tab.click(_OPENERS[place])
        await tab.until(f"{names}.includes('{newest}')")
        await tab.run(f"{rows}.forEach((row) => row.querySelector('summary')?.click())")
        await tab.until(f"{rows}.every((row) => !row.open || row.querySelector('.diff'))")
        await tab.run(f"""{{
          window.watched = {rows}.find((row) => ({_NAMES})(row) === '{newest}');
          (window.focused = watched.querySelector('a, button, summary')).focus();
          getSelection().selectAllChildren(watched);
        }}""")
        watched, newest = newest, f"item{97 - number}"
        await add_item(site, newest)
        await tab.press("r", 82, "r")
        await tab.until(f"{names}.includes('{newest}')")
        is_kept = f"watched.isConnected && ({_NAMES})(watched) === '{watched}'"
        assert await tab.run(f"{is_kept} && document.activeElement === focused"), place
        assert await tab.run(f"String(getSelection()).includes('{watched}')"), place
        assert await tab.run(f"{names}.every((each) => !each.includes(','))"), place
        if field:
            await tab.type(field, watched)
            await tab.until(f"{names}.every((each) => each === '{watched}')")
            await tab.run("importModule('freshness.js').then(({ renew }) => renew())")
            assert await tab.run(f"{is_kept} && watched.open !== false"), place
            assert await tab.run(f"document.querySelector('{field}').value") == watched
            await tab.type(field, "item")


async def test_enter_in_the_name_of_a_new_policy_moves_to_its_rules(site: Site) -> None:
    await sign_in(site, MANAGEMENT, "#acls/policies")
    await site.tab.click("[aria-label='New policy']")
    await site.tab.type("[name=Name]", "unfinished")
    await site.tab.enter()
    assert await site.tab.run("document.activeElement.name") == "Rules"
