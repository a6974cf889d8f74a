"""A copy of a live configuration that an earlier release has stored is found and read."""

from pathlib import Path

from kvnode.client import KvnodeClient
from kvnode.client.upkeep.config_copy import ConfigCopy

ADDRESSES = ["kv-1.example:8500", "https://user:secret@KV-0.example/prefix/", "http://[::1]:8500"]
NAME = "kvnode-config-4500e7959e8d5ca392f91d6280fb14c9.json"
CONTENT = (
    '{"identity": ["app/", "http://[::1]:8500", "http://kv-1.example:8500", "https://kv-0.example/prefix"], '
    r'"values": {"a": "\udcff", "db/host": "gr\u00fc\u00df"}, "flags": {"a": 7}}'
)
"""The file that 0.9.0 wrote for these addresses. Never regenerate it or its name."""


def test_copy_written_by_0_9_0_is_loaded(tmp_path: Path) -> None:
    (tmp_path / NAME).write_text(CONTENT)
    (tmp_path / NAME).chmod(0o600)
    state = ConfigCopy(tmp_path, "app/").load(KvnodeClient(ADDRESSES).requester.bases)
    assert state == ({"a": "\udcff", "db/host": "grüß"}, {"a": 7})
