"""``DELETE /history/<key>``."""

import pytest

from kvnode.server.api.http.routes.history import purge
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.commands.kv_copy import KvCopy
from kvnode.server.core.store.commands.purge import PurgeHistory
from tests.support.server import Start


async def test_purged_value_is_marked_in_the_history_and_gone_from_reads(start: Start) -> None:
    node = await start()
    last = node.replica.apply(KvSet(b"a/1", b"secret"), KvSet(b"a/1", b"rotated"))
    assert (await node.request("DELETE", "/history/")).status == 400
    assert (await node.request("DELETE", "/history/a/")).json == {"Purged": 0}
    assert (await node.request("DELETE", "/history/a/?recurse")).json == {"Purged": 1}

    current, purged = (await node.request("GET", "/v1/kv/a/1?history")).json
    assert (current["Entry"]["Value"], "Purged" in current) == ("cm90YXRlZA==", False)
    assert (purged["Entry"]["Value"], purged["Purged"]) == (None, True)
    response = await node.request("GET", f"/v1/kv/a/1?as_of={last - 1}")
    assert response.status == 410
    assert b"purged" in response.body


async def test_purge_never_erases_more_than_the_request_selects(start: Start) -> None:
    node = await start(http_block_endpoints=("/v1/kv/blocked",))
    node.replica.apply(
        *[KvSet(key, value) for key in (b"a/1", b"blocked") for value in (b"1", b"2")]
    )
    for target, status in {
        "a/1?cas=1": 400,
        "a/?recurse&filter=x": 400,
        "a/1?ns=team": 400,
        "a/1?dc=other": 400,
        "blocked": 403,
    }.items():
        assert (await node.request("DELETE", "/history/" + target)).status == status, target
    assert (await node.request("DELETE", "/history/a/?recurse=false")).json == {"Purged": 0}
    assert (await node.request("DELETE", "/history/?recurse&dc=dc1")).json == {"Purged": 2}


MOVE = KvCopy(b"old/", b"new/", True, True, False, None, 999, 1 << 20, 99)


async def test_purge_of_many_moved_keys_takes_several_entries(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(purge, "_MOVED_BYTES_PER_ENTRY", 1000)
    node = await start()
    names = [f"{number:03}" for number in range(120)]
    node.replica.apply(*[KvSet(b"old/" + name.encode(), name.encode()) for name in names], MOVE)
    assert (await node.request("DELETE", "/history/new/?recurse")).json == {
        "Purged": 120,
        "Moved": ["old/" + name for name in names[:100]],
        "StillCurrent": ["new/" + name for name in names[:100]],
        "IsTruncated": True,
    }
    assert sum(isinstance(each, PurgeHistory) for each in node.replica.commands) == 3
