"""Commands report what they changed, and dry runs what they would change."""

import json
from collections.abc import Callable

import pytest
from typer.testing import CliRunner

from kvnode.cli.app import app
from kvnode.cli.consul import main as consul
from kvnode.cli.keys.undo_hint import undoable
from tests.cli.shared_nodes import Run
from tests.cli.writes import undo_line
from tests.support.processes import Agent
from tests.support.waiting import block_until, fetch


def test_deleting_a_missing_key_succeeds_and_reports_no_change(run: Run) -> None:
    run("kv", "import", "a=1", "b=1", "c/1=1")
    assert run("kv", "delete", "a").stderr == "deleted a\n"
    again = run("kv", "delete", "a")
    assert (again.exit_code, again.stderr) == (0, "nothing changed: no such key: a\n")
    assert "no such key: c/; keys under it" in run("kv", "delete", "c/").stderr
    empty = run("kv", "delete", "--recurse", "d/")
    assert empty.stderr == "nothing changed: there are no keys with the prefix d/\n"
    for modified in (True, False):
        reported = json.loads(run("kv", "delete", "b", "-o", "json").stdout)
        assert reported == {"success": True, "modified": modified}


def test_copy_and_transaction_report_their_effect(run: Run) -> None:
    run("kv", "import", "a/1=x", "a/2=x", "a/3=x", "ä ?/1=x", "ä ?/2=old")
    copy = ("kv", "cp", "--recurse", "--overwrite", "a/", "ä ?/")
    assert run(*copy).stderr == "copied 3 keys: created 1, changed 1\n" + undo_line(run, "ä ?/")
    assert run(*copy).stderr == "copied 3 keys: nothing changed\n"
    assert run(
        "kv", "txn", stdin="put b 1\ndelete-tree a/"
    ).stderr == "done: created 1, deleted 3\n" + undo_line(run)
    assert run("kv", "txn", stdin="put b 1\ndelete-tree a/").stderr == "done: nothing changed\n"


@pytest.mark.slow
def test_effect_is_not_guessed_without_the_history(start: Callable[..., Agent]) -> None:
    node = start("-dev", "--http-port=0", "--peer-port=0", "--history-entries-max=0")
    env = {"KVNODE_HTTP_ADDR": node.ready()}
    block_until(lambda: '"Keys":0,"Bytes":0' in fetch(f"{node.url}/log/?limit=0"), "no history")
    assert CliRunner().invoke(app, ["kv", "txn"], input="put a 1", env=env).stderr == "done\n"
    preview = CliRunner().invoke(app, ["kv", "delete", "--recurse", "--dry-run", "a"], env=env)
    assert "This cannot be undone, because the history is off." in preview.stderr
    deleted = CliRunner().invoke(app, ["kv", "delete", "--recurse", "a"], env=env)
    assert deleted.stderr == "deleted 1 key with the prefix a\n"
    pruned = CliRunner().invoke(app, ["kv", "import", "--prefix", "b/", "--prune", "1=x"], env=env)
    assert (pruned.exit_code, "undo" in pruned.stderr) == (0, False)
    assert "this list may be incomplete" in CliRunner().invoke(app, ["kv", "log"], env=env).stderr


@pytest.mark.parametrize(
    ("line", "changes", "summary"),
    [
        ("cp --recurse --overwrite a/ b/", "~ b/2\n+ b/3\n", "add 1 key, change 1, remove 0; 1"),
        ("mv a/3 c", "- a/3\n+ c\n", "add 1 key, change 0, remove 1; 0"),
        ("mv --recurse b/ b/1", "- b/1\n+ b/11\n+ b/12\n- b/2\n", "add 2 keys, change 0, remove 2; 0"),
        ("txn", "- a/1\n~ a/2\n- a/3\n+ c\n", "add 1 key, change 1, remove 2; 1"),
    ],
)  # fmt: skip
def test_dry_run_predicts_the_changes_without_their_values(
    run: Run, line: str, changes: str, summary: str
) -> None:
    def state() -> dict[str, str]:
        return {p["key"]: p["value"] for p in json.loads(run("kv", "list", "-o", "json").stdout)}

    run("kv", "import", "a/1=secret", "a/2=secret", "a/3=secret", "b/1=secret", "b/2=old")
    words = ("kv", *line.split())
    script = "get b/1\nput a/9 x\ndelete-tree a/\nput a/2 new\nput c secret"
    before = state()
    preview = run(*words, "--dry-run", stdin=script)
    *warnings, counts = preview.stderr.splitlines()
    assert (preview.stdout, counts) == (changes, f"would {summary} unchanged")
    assert bool(warnings) == ("+ b/11" in changes), "only joined names get a warning"
    assert "secret" not in run(*words, "--dry-run", "-o", "json", stdin=script).stdout
    assert "secret" in run(*words, "--dry-run", "--show-values", stdin=script).stdout
    shown = run(*words, "--dry-run", "--show-values", "-o", "json", stdin=script)
    assert run(*words, "--show-values", stdin=script).exit_code == 2
    assert state() == before
    values = json.loads(shown.stdout)["values"]
    predicted = before | {key: each["new"] and each["new"]["value"] for key, each in values.items()}
    assert run(*words, *["--force"] * bool(warnings), stdin=script).exit_code == 0
    assert state() == {key: value for key, value in predicted.items() if value is not None}


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("cp --recurse a/ b/", "exists; --overwrite replaces it"),
        ("mv none c", "the source does not exist"),
        ("cp a/1 a/1", "the same"),
    ],
)
def test_dry_run_fails_if_the_copy_would(run: Run, line: str, reason: str) -> None:
    run("kv", "import", "a/1=x", "b/1=x")
    for options in (["--dry-run"], []):
        failed = run("kv", *line.split(), *options)
        assert (failed.exit_code, reason in failed.stderr, "?" in failed.stderr) == (2, True, False)


@pytest.mark.parametrize(
    ("line", "undoing"),
    [
        ("quota set effects/ --keys 7 --bytes 1kB", "quota delete effects/"),
        (
            "operator autopilot set-config --last-contact-threshold 90s",
            "operator autopilot set-config --last-contact-threshold 200ms",
        ),
        ("maint --enable", "maint --disable"),
    ],
)
def test_repeated_command_reports_that_nothing_changed(run: Run, line: str, undoing: str) -> None:
    for words in (line.split(), undoing.split()):
        first, second = run(*words), run(*words)
        assert (first.exit_code, "nothing changed" in first.stderr) == (0, False)
        assert (second.exit_code, second.stdout) == (0, first.stdout)
        assert second.stderr.startswith("nothing changed: ")
        assert json.loads(run(*words, "-o", "json").stdout)["modified"] is False


def test_operations_without_effect_report_that(run: Run) -> None:
    assert run("operator", "upgrade", "finalize").stderr.startswith("nothing changed: ")
    alone = run("operator", "raft", "transfer-leader")
    assert alone.stderr == "kvnode: there is no other voter to transfer leadership to\n"
    to_leader = run("operator", "raft", "transfer-leader", "--to", "solo")
    assert (to_leader.exit_code, "solo is already the leader" in to_leader.stderr) == (1, True)


def test_consul_prints_only_its_own_words(
    cluster_of_one: str, capfd: pytest.CaptureFixture[str]
) -> None:
    assert consul.run(["maint", f"-http-addr={cluster_of_one}", "-disable"]) == 0
    assert capfd.readouterr() == ("Node maintenance is now disabled\n", "")
    assert consul.run(["kv", "delete", f"-http-addr={cluster_of_one}", "none"]) == 0
    assert capfd.readouterr() == ("Success! Deleted key: none\n", "")


@pytest.mark.slow
def test_write_that_is_too_large_for_the_history_has_a_warning_and_no_undo(
    start: Callable[..., Agent],
) -> None:
    node = start("-dev", "--http-port=0", "--peer-port=0", "--history-bytes-max=40000")
    env = {"KVNODE_HTTP_ADDR": node.ready()}
    block_until(lambda: '"Bytes":30000' in fetch(f"{node.url}/log/?limit=0"), "the limit")
    limits = "the history keeps writes of up to 75000 keys and 30000 bytes"
    warning = f"this cannot be undone: {limits}"

    def messages(size: int, *words: str, stdin: str = "") -> str:
        for key in ("a/1", "a/2"):
            CliRunner().invoke(app, ["kv", "put", key, "x" * (size // 2)], env=env)
        done = CliRunner().invoke(app, ["kv", *words], input=stdin, env=env)
        assert done.exit_code == 0, done.output
        return done.output

    delete = ("delete", "--recurse", "a/")
    kept = messages(200, *delete)
    assert ("to undo" in kept, "warning" in kept) == (True, False)
    assert "cannot" not in messages(2000, "delete", "--recurse", "none/")
    for output in (
        messages(32_000, *delete),  # it stays only until the history needs the space
        messages(60_000, *delete),  # it is recorded, and dropped by the next trim
        messages(100_000, *delete),
        messages(100_000, "txn", stdin="delete-tree a/"),
        messages(100_000, "mv", "--recurse", "a/", "b/"),
        messages(100_000, "import", "--force", "a/1=y", "a/2=y"),
        messages(100_000, "import", "--prefix", "a/", "--prune", "--force", "1=y"),
    ):
        assert (warning in output, "to undo" in output) == (True, False), output
    messages(100_000, "import", *map("new/{}=1".format, range(400)))  # it only adds
    for words in (["a/1=y"], ["--prefix", "a/", "--prune", "3=y"]):
        stopped = CliRunner().invoke(app, ["kv", "import", *words], env=env)
        assert (stopped.exit_code, f"cannot be undone: {limits}" in stopped.stderr) == (1, True)
    result = json.loads(messages(100_000, *delete, "-o", "json"))
    assert (result["hints"], "undo" in result) == ([f"warning: {warning}"], False)


@pytest.mark.parametrize(("count", "is_kept"), [(3, True), (4, False)])
def test_batches_count_together_toward_what_the_history_keeps(
    capsys: pytest.CaptureFixture[str], count: int, is_kept: bool
) -> None:
    page = {"Undoable": {"Keys": 30, "Bytes": 9000}, "Writes": [{"Keys": 10, "Bytes": 1000}]}
    assert (undoable([page] * count) is not None) == is_kept
    assert ("cannot be undone" in capsys.readouterr().err) != is_kept
