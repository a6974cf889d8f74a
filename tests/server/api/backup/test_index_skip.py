"""A new cluster never reissues the indexes of the cluster whose archive it restores (RC-81)."""

import pytest

from kvnode.errors import Compacted
from kvnode.server.api.backup.archive.container import ArchiveMeta
from kvnode.server.api.backup.index_skip import SKIP_MAX, SKIP_MIN, indexes_to_skip
from kvnode.server.core.store.commands.history import check_known
from kvnode.server.core.store.commands.kv import KvSet
from tests.server.api.backup.sites import NewSite, Site
from tests.support.planted import fails_with
from tests.support.replicas import OTHER

SAVED_AT = 1_800_000_000
META = ArchiveMeta(f"2-50-{SAVED_AT}000", 50, 2, (("old", "", True),), 0)


async def test_feed_index_of_the_old_cluster_stays_invalid(site: Site, new_site: NewSite) -> None:
    saved, writes = await site.save(), [KvSet(b"a", b"%d" % number) for number in range(50)]
    position = site.node.replica.apply(*writes)
    target = await new_site(member_id=OTHER)
    await target.restore(saved)
    target.node.replica.apply(*writes, *writes)
    with pytest.raises(Compacted):
        check_known(target.node.replica.store.meta, position)
    assert (await target.request("GET", f"/v1/watch/?index={position}")).status == 410
    assert (await site.restore(saved))["Index"] < position + 10


@fails_with(indexes_to_skip, "node_id in members", "True")
def test_only_the_cluster_that_saved_an_archive_skips_nothing() -> None:
    assert indexes_to_skip(META, {"old"}, 60, SAVED_AT) == 0
    assert indexes_to_skip(META, {"new"}, 60, SAVED_AT) == SKIP_MIN
    assert indexes_to_skip(META, {"old"}, 40, SAVED_AT) == SKIP_MIN, "its volumes were rolled back"


def test_later_restore_skips_more_within_limits() -> None:
    skips = [indexes_to_skip(META, {"new"}, 1, now) for now in (0, SAVED_AT + 60, 1e11)]
    assert SKIP_MIN == skips[0] < skips[1] < skips[2] == SKIP_MAX
