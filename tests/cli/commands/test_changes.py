"""``kvnode kv history|rollback|changes`` and ``get --as-of`` against a running node."""

import json
import signal
import subprocess
import sys

import pytest

from tests.cli.shared_nodes import Run
from tests.support.ports import free_ports
from tests.support.waiting import HANG_S


@pytest.mark.integration
def test_old_values_can_be_read_and_rolled_back(run: Run) -> None:
    for value in ("one", "two"):
        run("kv", "put", "--flags", "7", "past", value)
    run("kv", "delete", "past")
    found = json.loads(run("kv", "history", "past", "-o", "json").stdout)
    assert [item["by"] for item in found] == ["delete", "put", "put"]
    deleted, two, one = (item["index"] for item in found)
    assert run("kv", "get", "--as-of", str(one), "past").stdout == "one"
    assert run("kv", "get", "--as-of", str(deleted), "past").exit_code == 1

    assert run("kv", "rollback", "past", str(two)).exit_code == 0
    detailed = json.loads(run("kv", "get", "past", "-o", "json").stdout)
    assert (detailed["value"], detailed["flags"]) == ("two", 7)
    rolled = run("kv", "rollback", "past", str(deleted))
    assert "rolled back past" in rolled.stderr
    assert run("kv", "get", "past").exit_code == 1

    lines = run("kv", "history", "past").stdout.splitlines()
    assert lines[0].split() == ["index", "by", "flags", "session", "value", "time", "author"]
    assert lines[1].split()[1:5] == ["delete", "-", "-", "(deleted)"]
    assert lines[2].split()[1:5] == ["put", "7", "-", "two"]
    cut = run("kv", "history", "-n", "2", "past")
    assert "older revisions exist" in cut.stderr


def test_diff_shows_a_change_until_its_old_value_is_purged(run: Run) -> None:
    for value in ("user=app\npassword=hunter2", "user=app\npassword=\x1b[0m"):
        run("kv", "put", "leak", value)
    new, old = (
        item["index"] for item in json.loads(run("kv", "history", "leak", "-o", "json").stdout)
    )
    assert run("kv", "diff", "leak").stdout.splitlines() == [
        f"--- leak@{old}",
        f"+++ leak@{new}",
        "@@ -1,2 +1,2 @@",
        " user=app",
        "-password=hunter2",
        "+password=\\x1b[0m",
    ]
    assert "identical" in run("kv", "diff", "leak", str(new)).stderr
    assert run("kv", "diff", "leak", str(old - 1), str(old)).stdout.startswith("--- /dev/null")
    assert run("kv", "diff", "never").exit_code == 1

    missed = run("kv", "purge", "lea")
    assert (missed.exit_code, "--recurse" in missed.stderr) == (1, True)
    assert "purged 1 earlier value of leak" in run("kv", "purge", "leak").stderr
    assert "(purged)" in run("kv", "history", "leak").stdout
    for words in (("diff", "leak"), ("rollback", "leak", str(old))):
        failed = run("kv", *words)
        assert failed.exit_code == 2
        assert "was purged" in failed.stderr


def test_key_without_history_exits_with_1(run: Run) -> None:
    missing = run("kv", "history", "never")
    assert (missing.exit_code, missing.stdout) == (1, "")
    assert "no history for never" in missing.stderr


def test_future_index_exits_with_2(run: Run) -> None:
    ahead = run("kv", "get", "--as-of", "99999999", "past")
    assert ahead.exit_code == 2
    assert "lies in the future" in ahead.stderr


@pytest.mark.integration
def test_changes_are_printed_in_order(run: Run) -> None:
    run("kv", "put", "feed/a", "1")
    start = json.loads(run("kv", "get", "feed/a", "-o", "json").stdout)["modify_index"]
    run("kv", "put", "feed/a", "2")
    run("kv", "put", "elsewhere", "x")
    run("kv", "delete", "--recurse", "feed/")
    since = str(start - 1)
    text = run("kv", "changes", "feed/", "--since", since, "-n", "3").stdout
    assert text.splitlines() == [
        f"{start} + feed/a (put) = 1",
        f"{start + 1} ~ feed/a (put) = 2",
        f"{start + 3} - feed/a (delete-tree)",
    ]
    document = run("kv", "changes", "feed/", "--since", since, "-n", "2", "-o", "json").stdout
    second = json.loads(document.splitlines()[1])
    assert (second["id"], second["new"]["value"], second["old"]["value"]) == (
        str(start + 1), "2", "1",
    )  # fmt: skip


def test_initial_prints_existing_keys_first(run: Run) -> None:
    for number in range(3):
        run("kv", "put", f"state/{number}", "\n")
    text = run("kv", "changes", "state/", "--initial", "-n", "3").stdout
    assert [line.split(maxsplit=1)[1] for line in text.splitlines()] == [
        f"+ state/{number} (initial) = \\n" for number in range(3)
    ]


def test_since_outside_the_history_exits_with_2(run: Run) -> None:
    ahead = run("kv", "changes", "--since", "99999999")
    assert ahead.exit_code == 2


@pytest.mark.integration
@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, 0)])
def test_changes_reports_an_unreachable_node_and_exits_on_a_signal(number: int, code: int) -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    # A shell starts background jobs with SIGINT ignored, and the child would inherit that.
    program = (
        "import signal; signal.signal(signal.SIGINT, signal.default_int_handler); "
        "from kvnode.cli.main import main; main()"
    )
    command = [sys.executable, "-c", program, "kv", "changes", "--http-addr", address]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert process.stderr is not None
            line = process.stderr.readline()
            assert address in line
            assert line.endswith("; retrying\n")
            process.send_signal(number)
            assert process.wait(HANG_S) == code
            assert not process.stderr.read().strip()
        finally:
            process.kill()


@pytest.mark.parametrize(
    ("value", "flags", "line"),
    [
        (b"a", "7", "flags: 0 -> 7"),
        (b"\xff", "0", "Binary values"),
        (b"a\n", "0", "\\ No newline at end"),
    ],
)
def test_diff_reports_changes_that_lines_cannot_show(
    run: Run, value: bytes, flags: str, line: str
) -> None:
    run("kv", "put", "subtle", "a")
    run("kv", "put", "--flags", flags, "subtle", "-", stdin=value)
    assert line in run("kv", "diff", "subtle").stdout


def test_purge_follows_a_move_and_names_the_keys_that_keep_the_value(run: Run) -> None:
    run("kv", "put", "former/pw", "swordfish")
    run("kv", "mv", "--recurse", "former/", "renamed/")
    run("kv", "cp", "renamed/pw", "spare")
    run("kv", "put", "renamed/pw", "rotated")
    purged = run("kv", "purge", "renamed/pw")
    assert purged.exit_code == 3
    assert purged.stderr.splitlines() == [
        "purged 2 earlier values of renamed/pw, also under the moved names former/pw; current values stay",
        (
            "the current value of spare equals or contains one of the erased values; "
            "only if that one is the secret, overwrite or delete the key, then purge it"
        ),
    ]
    assert "swordfish" not in run("kv", "history", "former/pw").stdout
    run("kv", "delete", "spare")
    purged = run("kv", "purge", "spare", "-o", "json")
    assert (purged.exit_code, json.loads(purged.stdout)["complete"]) == (0, True)
