"""One table of safety cases for both planners of an undo: the web UI's and the Python client's."""

import json
from dataclasses import dataclass

import pytest

from kvnode.client import KvnodeClient
from kvnode.client.locks import LOCK_FLAGS, SEMAPHORE_FLAGS
from tests.server.api.ui.sites import Site
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="session")]


@dataclass
class Case:
    """Requests as ``METHOD key [value]``, and the plan that undoes the one marked with ``*``.

    ``EXPIRE key`` waits for the key's TTL, and ``PURGE key`` erases its earlier values.
    """

    requests: list[str]
    writes: str = ""
    """In order: ``+key`` restores a key, and ``-key`` deletes it."""
    skipped: str = ""
    splits_move: bool = False
    is_partial: bool = False
    scope: str = ""
    overwrites: bool = False
    revives: bool = False


MOVE = ["PUT old/a 1", "PUT old/b 2", "*PUT new/?recurse&move=$FOLDER/old/"]
MOVED_BACK = "+old/a +old/b -new/a -new/b"
EDIT = ["PUT a 1", "*PUT a 2"]
EXPIRY = ["PUT a?ttl=100ms 1", "*EXPIRE a"]
CASES = {
    "edit": Case(EDIT, "+a"),
    "already-undone": Case([*EDIT, "PUT a 1"]),
    "conflict": Case([*EDIT, "PUT a 3"], skipped="a"),
    "conflict-overwritten": Case([*EDIT, "PUT a 3"], "+a", overwrites=True),
    "later-edit-undone": Case([*EDIT, "PUT a 3", "PUT a 2"], "+a"),
    "deleted-again": Case(["PUT a 1", "*DELETE a", "PUT a 2", "DELETE a"], "+a"),
    "ttl-renewed": Case(["*PUT a?ttl=1h 1", "PUT a?ttl=1h 1"], "-a"),
    "purged": Case([*EDIT, "PURGE a"], skipped="a"),
    "purged-beside-deleted": Case(
        ["PUT a 1", "PUT b 2", "*DELETE ?recurse", "PURGE a"], "+b", skipped="a"
    ),
    "held": Case([*EDIT, "PUT a?acquire=$SESSION 2"], skipped="a", overwrites=True),
    "held-earlier": Case(["PUT a?acquire=$SESSION 1", "*DELETE a"], skipped="a"),
    "run-marker": Case(["PUT .last-run?ttl=1h 1", "*DELETE .last-run"], skipped=".last-run"),
    "named-like-a-marker": Case(["PUT .last-run 1", "*DELETE .last-run"], "+.last-run"),
    "lock": Case([f"PUT a?flags={LOCK_FLAGS}", "*DELETE a"], skipped="a"),
    "other-flags": Case([f"PUT a?flags={LOCK_FLAGS + 1}", "*DELETE a"], "+a"),
    "semaphore": Case([f"*PUT a?flags={SEMAPHORE_FLAGS}"], skipped="a"),
    "semaphore-without-flags": Case(
        ['PUT .lock {"Holders":[]}', '*PUT .lock {"Holders":["s"]}'], skipped=".lock"
    ),
    "other-lock-file": Case(["*PUT .lock 1"], "-.lock"),
    "other-holders": Case(['*PUT a {"Holders":[]}'], "-a"),
    "move-deletes-last": Case(MOVE, MOVED_BACK),
    "move-targets-only": Case(MOVE, "-new/a -new/b", scope="new/", splits_move=True),
    "move-sources-only": Case(MOVE, "+old/a +old/b", scope="old/", splits_move=True),
    "move-source-purged": Case(
        [*MOVE, "PURGE old/a"], "+old/b -new/a -new/b", "old/a", splits_move=True, is_partial=True
    ),
    "move-source-reused": Case(
        [*MOVE, "PUT old/a 3"], "+old/b -new/a -new/b", "old/a", splits_move=True
    ),
    "move-source-overwritten": Case([*MOVE, "PUT old/a 3"], MOVED_BACK, overwrites=True),
    "move-target-edited": Case([*MOVE, "PUT new/a 3"], "+old/a +old/b -new/b", "new/a"),
    "move-pair-skipped": Case(
        [*MOVE, "PUT old/a 3", "PUT new/a 4"], "+old/b -new/b", "new/a old/a"
    ),
    "move-source-and-other-target-skipped": Case(
        [*MOVE, "PUT old/a 3", "PUT new/b 4"], "+old/b -new/a", "new/b old/a", splits_move=True
    ),
    "move-resumed": Case([*MOVE, "PUT old/a 1", "PUT old/b 2"], "-new/a -new/b"),
    "copy": Case(["PUT a 1", "*PUT b?copy=$FOLDER/a"], "-b", scope="b"),
    "expired": Case(EXPIRY, skipped="a"),
    "expired-revived": Case(EXPIRY, "+a", revives=True),
    "expired-later": Case(
        ["PUT a?ttl=1h 1", "*PUT a?ttl=100ms 2", "EXPIRE a"], skipped="a", overwrites=True
    ),
    "ttl-by-mistake": Case(["PUT a 1", "*PUT a?ttl=100ms 1", "EXPIRE a"], "+a", overwrites=True),
    "deleted-with-ttl": Case(["PUT a?ttl=1h 1", "*DELETE a"], "+a"),
}
PLAN_IN_BROWSER = """async (prefix, index, choices) => {
  const { readUndo } = await importModule("restore.js");
  const { planUndo } = await importModule("undo-plan.js");
  const plan = planUndo((await readUndo(prefix, index)).steps, choices);
  const writes = plan.writes.map(({ key, before }) => (before ? "+" : "-") + key);
  return [writes, plan.skipped.map(({ key }) => key), plan.splitsMove, plan.isPartial];
}"""


async def send(site: Site, client: KvnodeClient, folder: str, request: str) -> int:
    """Perform a request of a case, and return the index of its write."""
    method, target, *value = request.split()

    async def has_expired() -> bool:
        return await client.get(f"{folder}/{target}") is None

    if method == "EXPIRE":
        await until(has_expired)
        return (await client.log(f"{folder}/", limit=1)).writes[0].index
    method, route = ("DELETE", "history") if method == "PURGE" else (method, "v1/kv")
    url = f"{site.url}/{route}/{folder}/{target}"
    async with site.nodes.session.request(method, url, data="".join(value)) as response:
        assert response.status == 200, await response.text()
        return int(response.headers.get("X-Kvnode-Index", 0))


async def plan_in_python(client: KvnodeClient, prefix: str, index: int, case: Case) -> list:
    plan = await client.plan_undo(index, prefix)
    if not case.revives:
        plan = plan.without_expired()
    plan = plan.resolved("overwrite" if case.overwrites else "skip")
    writes = [("+" if new else "-") + key for key, _, new in plan.in_write_order()]
    is_partial = any("only a part" in doubt for doubt in plan.doubts)
    return [writes, sorted(plan.skipped), bool(plan.split_moves), is_partial]


async def plan_in_browser(site: Site, prefix: str, index: int, case: Case) -> list:
    choices = {
        "onConflict": "overwrite" if case.overwrites else "keep",
        "revivesExpired": case.revives,
    }
    return await site.tab.run(f"({PLAN_IN_BROWSER})(...{json.dumps([prefix, index, choices])})")


async def test_web_ui_and_python_plan_the_same_undo(site: Site) -> None:
    await site.tab.open(f"{site.url}/ui/#changes/{site.prefix}")
    async with site.nodes.session.put(f"{site.url}/v1/session/create") as response:
        session = (await response.json())["ID"]
    async with KvnodeClient(site.url) as client:
        for name, case in CASES.items():  # they share a tab, which costs more than a case
            folder = site.prefix + name
            for template in case.requests:
                request = template.replace("$FOLDER", folder).replace("$SESSION", session)
                written = await send(site, client, folder, request.removeprefix("*"))
                if request.startswith("*"):
                    index = written
            writes = [f"{write[0]}{folder}/{write[1:]}" for write in case.writes.split()]
            skipped = [f"{folder}/{key}" for key in case.skipped.split()]
            expected = [writes, skipped, case.splits_move, case.is_partial]
            prefix = f"{folder}/{case.scope}"
            assert await plan_in_python(client, prefix, index, case) == expected, name
            assert await plan_in_browser(site, prefix, index, case) == expected, name
    await site.nodes.session.put(f"{site.url}/v1/session/destroy/{session}")
