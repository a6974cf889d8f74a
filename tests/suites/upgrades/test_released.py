"""The previous release runs, reports its own version, and reads current snapshot archives."""

import subprocess
import sys
from contextlib import closing

import pytest

from kvnode.server.api.backup.archive import state_chunks
from kvnode.server.core.catalog.prepared_queries import rows_to_write
from kvnode.server.core.catalog.query_definitions import read_query
from kvnode.server.core.store.commands.acl import AclWrite
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.encoding.catalog import MEMBER_CHECK, PASSING, Check, Node, Service
from kvnode.server.core.store.store import Store
from tests.support.archives import ID
from tests.support.released import PREVIOUS, ambient, tree
from tests.support.store.memory import MemoryEngine
from tests.support.store.restores import apply

pytestmark = pytest.mark.slow


def test_previous_release_reports_its_version() -> None:
    """The release is used even if the current package is installed and in the working directory."""
    script = "import kvnode; print(kvnode.__version__, kvnode.__file__)"
    found = subprocess.run(
        [sys.executable, "-c", script],
        env=ambient(),
        capture_output=True,
        text=True,
        check=True,
    )
    reported, path = found.stdout.split()
    assert reported.removesuffix("-dev") == PREVIOUS
    assert path == str(tree() / "kvnode" / "__init__.py")


_LOAD = """import io, sys
from kvnode.server.api.backup.archive import load
found = load(io.BytesIO(sys.stdin.buffer.read()))
print(found.keys, found.sessions, dict(found.skipped))
"""


def test_previous_release_reads_current_snapshots() -> None:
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
    done = subprocess.run(words, input=content, env=ambient(), capture_output=True, check=True)
    assert done.stdout.decode().split(maxsplit=2)[:2] == ["1", "0"]
