"""Verifies an archive by restoring it into a temporary single-node cluster and comparing the keys."""

import asyncio
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from hashlib import blake2b
from pathlib import Path
from typing import IO, Final, NamedTuple
from uuid import uuid4

from kvnode.client import KvnodeClient
from kvnode.common.process.launcher import without_settings
from kvnode.embedded.process import NodeProcess
from kvnode.embedded.settings import node_settings
from kvnode.errors import KvnodeError
from kvnode.server.api.backup.archive import open_container
from kvnode.server.api.backup.archive import state as records
from kvnode.server.api.backup.archive.state import Reader

_START_S: Final = 60.0
_BYTES_MAX: Final = 1 << 40
"""The size limit of an archive, packed or unpacked. It is generous because the user trusts the file."""


class KeyDigest(NamedTuple):
    """A summary of an archive's keys. Keys with a TTL are excluded, because they may expire during the
    test.
    """

    number: int
    digest: int
    """An order-independent hash of the names, values and flags."""


def digest_keys(archive: IO[bytes]) -> KeyDigest:
    """Count and digest the keys of a valid archive."""
    archive.seek(0)
    count = digest = 0
    with tempfile.TemporaryFile() as state:
        found = open_container(archive, state, _BYTES_MAX, lambda _size: None).state
        for record in Reader(found, frozenset({records.KV})).records():
            fields = record.fields
            if fields is None or b"TTL" in records.extra(fields):
                continue
            flags = records.number(fields, b"Flags")
            parts = (records.raw_bytes(fields, b"Key"), records.raw_bytes(fields, b"Value"))
            one = blake2b(b"%d %d " % (len(parts[0]), flags) + b"".join(parts), digest_size=16)
            digest = (digest + int.from_bytes(one.digest())) % (1 << 128)
            count += 1
    return KeyDigest(count, digest)


def try_restore(archive: IO[bytes], timeout_s: float) -> int:
    """Restore a valid archive into a temporary cluster, and return the number of keys compared.

    Raises:
        KvnodeError: The restore failed, or the restored keys differ from the archive's.
    """
    wanted = digest_keys(archive)
    size = archive.seek(0, os.SEEK_END)
    with (
        tempfile.TemporaryDirectory(prefix="kvnode-verify-") as folder,
        temporary_cluster(Path(folder)) as (url, secret),
        tempfile.TemporaryFile() as copy,
    ):

        def sink(piece: bytes) -> None:
            copy.write(piece)

        async def round_trip() -> None:
            async with KvnodeClient([url], timeout_s=timeout_s, token=secret) as kv:
                await kv.restore_snapshot(archive, size, timeout_s=timeout_s)
                await kv.save_snapshot(sink, timeout_s=timeout_s)

        asyncio.run(round_trip())
        found = digest_keys(copy)
    if found != wanted:
        raise KvnodeError(
            f"the restored data differs: {found.number} keys instead of {wanted.number}"
            if found.number != wanted.number
            else "the restored data differs: keys have different values"
        )
    return wanted.number


@contextmanager
def temporary_cluster(folder: Path) -> Iterator[tuple[str, str]]:
    """Run one node on loopback, and yield its address and the secret of a management token.

    Other users of this machine can connect to it, but ACLs deny them everything.
    """
    secret = str(uuid4())
    settings = {
        "dev": True,
        "data_dir": folder / "data",
        "peer_port": 0,
        "peer_secret": uuid4(),
        "upload_bytes_max": _BYTES_MAX,
        "acl_enabled": True,
        "acl_default_policy": "deny",
        "acl_initial_management": secret,
        "log_level": "error",
    }
    node = NodeProcess(node_settings("", (), settings, without_settings(os.environ)))
    node.start()
    try:
        try:
            node.wait_until(lambda: node.status.is_leader, _START_S)
        except TimeoutError as error:
            raise KvnodeError(f"the temporary cluster did not start in {_START_S:g} s") from error
        yield node.url, secret
    finally:
        node.stop(graceful=False)
