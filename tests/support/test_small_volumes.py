"""A volume that a test keeps full has no free byte, whatever the node deletes."""

from types import SimpleNamespace

import pytest

from tests.support.small_volumes import free_bytes, kept_full, volume

pytestmark = pytest.mark.integration


def test_deleted_file_frees_its_space_only_after_the_block(tmp_path):
    node = SimpleNamespace(data=tmp_path / "data")
    with volume(node.data, size_mib=1):
        segment = node.data / "raft/segment"
        segment.parent.mkdir()
        segment.write_bytes(bytes(8192))
        with kept_full(node):
            segment.unlink()
            assert free_bytes(node) == 0
        assert free_bytes(node) == 1 << 20
