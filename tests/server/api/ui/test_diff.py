"""Browser tests of selecting and copying text in a diff."""

import pytest

from tests.server.api.ui.sites import Site, review

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="session")]

_SAME = "".join(f"\tline {number}\n" for number in range(20))
_OLD = f"a narrow rule\n\n{_SAME}removed\nkept\nthe oldest end"
_NEW = f"a broad rule\nadded\n\n{_SAME}kept\nthe newest end"


@pytest.mark.parametrize(
    ("view", "line_end"), [("history", "\n"), ("review", "\n"), ("review", "\r\n")]
)
async def test_copy_has_the_exact_text_of_the_side_where_the_selection_began(
    site: Site, view: str, line_end: str
) -> None:
    tab = site.tab
    old, new = (text.replace("\n", line_end) for text in (_OLD, _NEW))
    await tab.set_viewport(1280, 1400)
    await site.write({"x": old})
    index = await site.write({"x": new})
    if view == "review":
        await review(site, index)
    else:
        await site.open("x")
        await tab.click("#past summary")
        await tab.click("#revisions button")
    await site.wait_for_text("5 unchanged lines")
    assert await tab.copy_by_dragging("narrow", "oldest") == old[2:-4]
    assert "added" not in await tab.run("getSelection().toString()")
    assert await tab.copy_by_dragging("broad", "newest") == new[2:-4]
    assert await tab.copy_by_dragging("rrow", "rrow") == "rrow"
    assert await tab.copy_by_dragging("newest", "broad") == new[7:-10]  # upwards
    across = await tab.copy_by_dragging("narrow", "newest")
    assert across.startswith(old[2 : old.index("kept")])
    assert across in old


async def test_copy_of_an_administrative_change_has_one_side(site: Site) -> None:
    quota = f"{site.url}/quotas/{site.prefix}"
    for query in ("keys=51&bytes=5001", "keys=72&bytes=7002"):
        async with site.nodes.session.put(f"{quota}?{query}") as response:
            assert response.ok
    await site.tab.open(f"{site.url}/ui/#changes?of=admin")
    await site.tab.click(".admin-changes summary")
    assert await site.tab.copy_by_dragging("51", "5001") == "51\nBytesMax: 5001"
    assert await site.tab.copy_by_dragging("72", "7002") == "72\nBytesMax: 7002"
    async with site.nodes.session.delete(quota) as response:
        assert response.ok
