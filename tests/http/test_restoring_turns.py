"""An archive is compared with the data beside the loop."""

from __future__ import annotations

import json
import threading
from typing import Any

import pytest

from kvnode.acl.documents import Policy, put
from kvnode.archive.registry import Registration
from kvnode.http import restoring
from kvnode.store.registry_records import Node
from tests.http.fake_replica import FakeReplica

ID = "7a0e3f62-0c4d-4a44-8e0e-5d6f3f1f0a77"
QUERY = json.dumps({"ID": ID, "Name": "q", "Service": {"Service": "web"}})


@pytest.mark.parametrize("name", ["find_missing", "read_acl_row", "read_query", "find_query"])
async def test_the_loop_looks_at_no_row(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    real, threads = getattr(restoring, name), set()

    def noted(*args: Any) -> Any:
        threads.add(threading.current_thread())
        return real(*args)

    monkeypatch.setattr(restoring, name, noted)
    restore = restoring.Restore(FakeReplica())
    assert await restore._take_over((put(Policy(ID, "p")),)) == "restored"
    assert await restore._register((Registration((Node("", "n", "10.0.0.1"),), False),)) == 1
    assert await restore._add_queries((QUERY,)) == 1
    assert threads
    assert threading.current_thread() not in threads
