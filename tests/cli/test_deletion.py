"""``kvnode kv delete``: counts, dry runs, confirmation, and keys that a URL cannot address."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys

import pytest

from kvnode.client import SyncKvnodeClient
from tests.cli.conftest import Run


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
    assert confirmed.stderr.endswith("deleted 2 keys with the prefix a/\n")
    assert run("kv", "delete", "--recurse", "--yes", "").stderr == "deleted 2 keys\n"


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
