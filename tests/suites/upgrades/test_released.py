"""The archived releases run, report their own version, and read current snapshot archives."""

from __future__ import annotations

import subprocess
import sys
from contextlib import closing

import pytest

from kvnode.backup.archive import state_chunks
from kvnode.catalog.prepared_queries import rows_to_write
from kvnode.catalog.query_definitions import read_query
from kvnode.store.commands.acl import AclWrite
from kvnode.store.commands.catalog import Register
from kvnode.store.commands.kv import KvSet
from kvnode.store.encoding.catalog import MEMBER_CHECK, PASSING, Check, Node, Service
from kvnode.store.store import Store
from tests.store.memory import MemoryEngine
from tests.support.archives import ID
from tests.support.released import ambient, tree, versions
from tests.support.store.restores import apply

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("version", versions())
def test_archived_release_reports_its_version(version: str) -> None:
    """The release is used even if the current package is installed and in the working directory."""
    script = "import kvnode; print(kvnode.__version__, kvnode.__file__)"
    found = subprocess.run(
        [sys.executable, "-c", script],
        env=ambient(version),
        capture_output=True,
        text=True,
        check=True,
    )
    reported, path = found.stdout.split()
    assert reported.removesuffix("-dev") == version  # some releases kept that suffix
    assert path == str(tree(version) / "kvnode" / "__init__.py")


_LOAD = """import io, sys, kvnode
try:
    from kvnode.backup.archive import load
except ModuleNotFoundError:  # before 0.3.0
    from kvnode.archive import load
takes_parser = kvnode.__version__ == "0.1.0"  # of durations
found = load(io.BytesIO(sys.stdin.buffer.read()), *[int] * takes_parser)
print(found.keys, found.sessions, dict(found.skipped))
"""


@pytest.mark.parametrize("version", versions())
def test_archived_release_reads_current_snapshots(version: str) -> None:
    """The release skips record types that it does not know."""
    store = Store(MemoryEngine())
    definition = read_query(b'{"Name": "q", "Service": {"Service": "web"}}')._replace(query_id=ID)
    check = Check("n1", MEMBER_CHECK, "alive", PASSING, is_local=True)
    commands = [
        KvSet(b"a", b"1"),
        Register("n1", Node("", "n1", "10.0.0.1"), Service("n1", "web", "web"), (check,)),
        AclWrite(0, tuple(rows_to_write(definition))),
    ]
    apply(store, commands, MemoryEngine)
    with closing(store.view()) as view:
        content = b"".join(state_chunks(view))
    words = [sys.executable, "-c", _LOAD]
    done = subprocess.run(
        words, input=content, env=ambient(version), capture_output=True, check=True
    )
    assert done.stdout.decode().split(maxsplit=2)[:2] == ["1", "0"]
