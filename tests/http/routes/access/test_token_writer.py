"""The tokens of concurrent logins share a log entry, but fail independently."""

from __future__ import annotations

import asyncio
from typing import Any

from kvnode.acl.lookup import find_all
from kvnode.acl.models import Role, Token, put
from kvnode.errors import PermissionDenied
from kvnode.http.routes.access import token_writer
from kvnode.store.commands.acl import AclWrite
from tests.support.replicas import ObservedReplica


async def test_batch_is_rebuilt_after_a_conflict_without_failed_or_cancelled_logins(monkeypatch):
    monkeypatch.setattr(token_writer, "_BATCH_CPU_S", 60.0)
    replica: Any = ObservedReplica()
    write = replica.write

    def write_after_another_node(command, done):
        replica.write = write
        write(AclWrite(0, (put(Role("r", "r")),)), lambda *_: None)
        write(command, done)
        logins[0].cancel()

    def deny(_):
        raise PermissionDenied

    replica.write = write_after_another_node
    builds = [lambda _, name=name: Token(name, name) for name in "abc"] + [deny, lambda _: None]
    writer = token_writer.TokenWriter(replica)
    logins = [asyncio.create_task(writer.write(build)) for build in builds]
    _, b, c, denied, withdrawn = await asyncio.gather(*logins, return_exceptions=True)
    assert list(find_all(replica.store.engine, Token)) == [b, c]
    assert b.create_index == c.create_index
    assert isinstance(denied, PermissionDenied)
    assert withdrawn is None
