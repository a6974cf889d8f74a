"""The marks that a long-running command uses."""

import pytest

from kvnode.cli.keys.masking import Masking
from kvnode.client import KvnodeClient
from tests.support.server import HttpNode


@pytest.mark.real_time
async def test_marks_are_read_again_only_for_a_newer_write() -> None:
    async with HttpNode() as node, KvnodeClient([node.url]) as kv:
        await kv.mark_sensitive("pw")
        await kv.put("pw", "swordfish")
        masking, before = Masking(show_sensitive=False), node.replica.store.data_index
        assert not (await masking.read(kv, written_at=before)).covers("copy")
        await kv.copy("pw", "copy")
        assert not (await masking.read(kv, written_at=before)).covers("copy")
        assert (await masking.read(kv, written_at=before + 1)).covers("copy")
