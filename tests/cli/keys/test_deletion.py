"""``kvnode kv delete``: counts, dry runs, confirmation, and keys that a URL cannot address."""

import json
import os
import shlex
import subprocess
import sys

import pytest

from kvnode.cli.keys.deletion import undo_warning
from kvnode.client import KvnodeClient, SyncKvnodeClient
from kvnode.server.core.store.commands.kv import KvSet
from tests.cli.shared_nodes import Run
from tests.cli.writes import undo_line
from tests.support.replicas import ObservedReplica
from tests.support.server import HttpNode


def test_recursive_delete_is_previewed_confirmed_and_counted(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    run("kv", "import", "a/1=x", "a/2=x", "b=x", "c=x")
    preview = run("kv", "delete", "--recurse", "--dry-run", "a/")
    assert (preview.stdout, preview.stderr) == ("a/1\na/2\n", "would delete 2 keys\n")
    monkeypatch.setattr("kvnode.cli.commands.kv.is_interactive", lambda: True)
    declined = run("kv", "delete", "--recurse", "", stdin="\n")
    assert declined.exit_code == 1
    assert "Delete 4 keys in the whole store?" in declined.stderr
    confirmed = run("kv", "delete", "--recurse", "a/", stdin="y\n")
    assert confirmed.stderr.endswith("deleted 2 keys with the prefix a/\n" + undo_line(run, "a/"))
    assert run("kv", "delete", "--recurse", "--yes", "").stderr == "deleted 2 keys\n" + undo_line(
        run
    )


def test_unaddressable_keys_can_be_deleted_but_not_imported(run: Run, cluster_of_one: str) -> None:
    assert run("kv", "import", "ok=1", "p//a=1").exit_code == 2
    with SyncKvnodeClient(cluster_of_one) as kv:
        kv.transaction().put("p//a", "").put("p//b/c", "").put("p/\t", "").put("p/b", "").commit()
    assert "different modify index" in run("kv", "delete", "--cas", "1", "p//a").stderr
    assert run("kv", "delete", "p//a").exit_code == run("kv", "delete", "p/\t").exit_code == 0
    assert "deleted 1 key " in run("kv", "delete", "--recurse", "p//").stderr
    assert run("kv", "list").stdout == "p/b\n"


@pytest.mark.integration
def test_command_in_a_script_is_not_interactive_even_on_a_terminal() -> None:
    code = "from kvnode.cli.streams import is_interactive as f; print('is', f())"
    probe = shlex.join([sys.executable, "-c", code])
    # With -m, a shell starts its commands as an interactive one does.
    typed = f"{probe}; sh -c {shlex.quote(probe + '; true')}; {probe} </dev/null; exec {probe}"
    controller, terminal = os.openpty()
    login = "import os, sys; os.login_tty(0); os.execvp('sh', ['sh', '-mc', sys.argv[1]])"
    try:
        subprocess.run([sys.executable, "-c", login, typed], stdin=terminal, check=True)
        printed = b""
        while printed.count(b"\n") < 4:
            printed += os.read(controller, 1024)
    finally:
        os.close(controller)
        os.close(terminal)
    assert printed.split()[1::2] == [b"True", b"False", b"False", b"False"]


def test_dry_run_shows_values_only_on_request(run: Run) -> None:
    run("kv", "import", "a/1=secret", "a/2=x")
    assert run("kv", "delete", "--dry-run", "a/1").stdout == "a/1\n"
    assert "secret" in run("kv", "delete", "--dry-run", "--show-values", "a/1").stdout
    shown = run("kv", "delete", "--recurse", "--dry-run", "--show-values", "-o", "json", "a/")
    assert json.loads(shown.stdout)["values"]["a/1"]["old"]["value"] == "secret"
    assert run("kv", "delete", "--recurse", "--show-values", "a/").exit_code == 2
    assert run("kv", "list", "--count").stdout == "2\n"


@pytest.mark.parametrize(
    ("count", "name", "value", "warning"),
    [
        (30, "", "", ""),
        (31, "", "", "This cannot be undone: the history keeps writes of up to 30 keys."),
        (1, "", "x" * 5800, ""),
        (1, "", "x" * 6000, "This cannot be undone: the history keeps writes of up to 6000 bytes."),
        (10, "n" * 300, "", "This cannot be undone: the history keeps writes of up to 6000 bytes."),
    ],
    ids=["most keys", "too many keys", "largest value", "too large a value", "long names"],
)
async def test_warning_follows_the_limits_of_the_history(
    virtual_time: None, count: int, name: str, value: str, warning: str
) -> None:
    replica = ObservedReplica(history_entries_max=40, history_bytes_max=8000)
    replica.apply(*[KvSet(f"a/{name}{number}".encode(), value.encode()) for number in range(count)])
    async with HttpNode(replica, history_entries_max=40) as node, KvnodeClient(node.address) as kv:
        assert await undo_warning(kv, "a/", count) == warning


def test_warning_precedes_the_question(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """A server without ``/log/``, such as Consul, cannot promise an undo."""
    run("kv", "put", "a/1", "x")
    monkeypatch.setattr("kvnode.cli.commands.kv.is_interactive", lambda: True)
    assert run("kv", "delete", "--recurse", "a/", stdin="\n").stderr.startswith("Delete 1 key")
    monkeypatch.setattr("kvnode.cli.keys.deletion.kv_path", lambda _, route: f"/unknown{route}")
    warning, question, *_ = run("kv", "delete", "--recurse", "a/", stdin="\n").stderr.splitlines()
    assert warning.startswith("This may be impossible to undo")
    assert question.startswith("Delete 1 key")
