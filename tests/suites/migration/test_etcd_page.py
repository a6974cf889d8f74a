"""Runs the recipe of docs/migrating/etcd.md against a real etcd."""

import json
from base64 import b64encode
from pathlib import Path
from urllib.request import urlopen

import pytest

from kvnode.client import SyncKvnodeClient
from tests.suites.migration.pages import blocks
from tests.support.etcd import etcd_port
from tests.support.examples import run_example
from tests.support.server import address, shared_server
from tests.support.waiting import HANG_S

__all__ = ["address", "etcd_port", "shared_server"]

pytestmark = pytest.mark.integration


def test_recipe_omits_leases_encodes_urls_and_merges_no_keys(
    etcd_port: int, address: str, tmp_path: Path
) -> None:
    def send(route: str, **fields: object) -> None:
        body = json.dumps(fields, default=lambda data: b64encode(data).decode()).encode()
        urlopen(f"http://127.0.0.1:{etcd_port}/v3/{route}", body, HANG_S).close()

    def stored() -> dict[str, bytes]:
        with SyncKvnodeClient(address) as kv:
            return {key: pair.value for key, pair in kv.source().pairs.items()}

    (recipe,) = blocks("etcd.md", "Copying the data")
    recipe = recipe.replace("localhost:2379", f"127.0.0.1:{etcd_port}")
    send("lease/grant", ID=7, TTL=3600)
    send("kv/put", key=b"/leader", value=b"n1", lease=7)
    for key, value in {"/a": b"\xff", "a": b"2", "/hooks/http://a": b"3", "/zoë/5%": b""}.items():
        send("kv/put", key=key.encode(), value=value)

    merged = run_example(recipe, {"KVNODE_HTTP_ADDR": address}, tmp_path)
    assert merged.code != 0
    assert 'several keys would be named ["a"]' in merged.stderr
    assert stored() == {}

    send("kv/deleterange", key=b"a")
    done = run_example(recipe, {"KVNODE_HTTP_ADDR": address}, tmp_path)
    assert done.code == 0, done.stderr
    assert stored() == {"a": b"\xff", "hooks/http:%2F%2Fa": b"3", "zoë/5%25": b""}
