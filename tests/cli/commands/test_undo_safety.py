"""A mistake can be found, and its remedy reaches no further than the mistake."""

import json
import re
import shlex
from collections.abc import Callable
from pathlib import Path

import pytest
from typer.testing import Result

from kvnode.cli.keys.undo_hint import print_undo_hint
from kvnode.client import SyncKvnodeClient
from tests.cli.shared_nodes import MANAGEMENT, Run
from tests.cli.writes import hinted_undo, last_write
from tests.support.waiting import block_until

Admin = Callable[..., Result]
PAGE = Path(__file__).parents[3] / "docs/operations/acls.md"


def keys(run: Run) -> list[str]:
    return run("kv", "list").stdout.split()


def write(run: Run, line: str) -> int:
    """Run a ``kv`` command, and return the index of the last write."""
    done = run("kv", *line.split())
    assert done.exit_code == 0, done.output
    return int(last_write(run))


@pytest.mark.parametrize("line", ["rollback --recurse app {before}", "undo {index} app"])
def test_neighboring_prefix_is_changed_only_with_force(run: Run, line: str) -> None:
    before = write(run, "import app/a=1")
    words = line.format(before=before, index=write(run, "import app-prod/a=1")).split()
    stopped = run("kv", *words)
    assert (stopped.exit_code, "such as app-prod/a; write app/" in stopped.stderr) == (1, True)
    shown = run("kv", *words, "--dry-run", "-o", "json")
    assert (shown.exit_code, json.loads(shown.stdout)["neighbors"]) == (0, ["app-prod/a"])
    forced = run("kv", *words, "--force")
    assert keys(run) == ["app/a"]
    assert run(*hinted_undo(forced)).exit_code == 0


def test_partial_name_and_unchanged_neighbor_need_no_force(run: Run) -> None:
    before = write(run, "import app/a=1 app-prod/a=1")
    write(run, "import app=1 app/b=1 web1/a=1 web2/a=1")
    write(run, f"rollback --recurse app {before}")
    write(run, f"rollback --recurse web {before}")
    assert keys(run) == ["app-prod/a", "app/a"]


@pytest.mark.parametrize(
    ("line", "code", "left"),
    [
        ("undo {index} m/new/", 1, "new"),
        ("undo {before}..{index} m/new/", 1, "new"),
        ("rollback --recurse m/new/ {before}", 1, "new"),
        ("rollback --recurse m/ {before} --exclude old", 1, "new"),
        ("undo {index} m/new/ --force", 0, ""),
        ("undo {index} m/", 0, "old"),
        ("rollback --recurse m/ {before}", 0, "old"),
    ],
)
def test_only_copy_of_a_moved_key_is_removed_only_with_force(
    run: Run, line: str, code: int, left: str
) -> None:
    before = write(run, "import m/old/a=1")
    index = write(run, "mv --recurse m/old/ m/new/")
    done = run("kv", *line.format(before=before, index=index).split())
    is_forced = "--force" in line
    assert done.exit_code == code
    assert (f"write {index} is a move" in done.stderr) == (bool(code) or is_forced)
    assert (f"warning: write {index}" in done.stderr) == is_forced
    assert keys(run) == [f"m/{name}/a" for name in left.split()]


@pytest.mark.parametrize("line", ["rollback --recurse app/ {before}", "undo {index} app/"])
def test_key_that_was_moved_out_comes_back_with_a_warning(run: Run, line: str) -> None:
    before = write(run, "import app/a=1 app/b=1")
    index = write(run, "mv app/a archive/a")
    done = run("kv", *line.format(before=before, index=index).split())
    assert (done.exit_code, f"warning: write {index} is a move" in done.stderr) == (0, True)
    assert keys(run) == ["app/a", "app/b", "archive/a"]


@pytest.mark.parametrize(
    ("name", "key"),
    [
        ("approvals/", "app/approvals/1"),
        ("app/approvals/", "app/approvals/1"),
        ("app-prod/", "app-prod/1"),
    ],
)
def test_excluded_name_may_begin_like_the_prefix(run: Run, name: str, key: str) -> None:
    before = write(run, "put app/a 1")
    write(run, f"import app/b=1 {key}=1")
    done = run("kv", "rollback", "--recurse", "--exclude", name, "app", str(before))
    assert "warning" not in done.stderr
    assert set(keys(run)) == {"app/a", key}


@pytest.mark.parametrize(("edited", "code"), [("old", 1), ("new", 0)])
def test_skipped_key_splits_a_move_only_if_the_value_is_lost(
    run: Run, edited: str, code: int
) -> None:
    write(run, "put old 1")
    index = write(run, "mv old new")
    write(run, f"put {edited} 2")
    assert run("kv", "undo", str(index), "--on-conflict", "skip").exit_code == code
    assert keys(run) == ["new", "old"]


def test_rollback_names_expired_keys_and_can_skip_them(run: Run) -> None:
    write(run, "put --ttl 1h t/deleted 1")
    before = write(run, "put --ttl 1h t/expired 1")
    write(run, "delete t/deleted")
    write(run, "put --ttl 1s t/expired 2")
    block_until(lambda: not keys(run), "the expiry")
    write(run, f"rollback --recurse t/ {before} --skip-expired")
    assert keys(run) == ["t/deleted"]
    words = ("kv", "rollback", "--recurse", "t/", str(before))
    assert "would revive t/expired: its TTL expired" in run(*words, "--dry-run").stderr
    assert "revived t/expired: its TTL expired" in run(*words).stderr


def test_dry_run_of_an_import_shows_that_it_removes_a_ttl(run: Run) -> None:
    write(run, "put --ttl 1h a 1")
    words = ("kv", "import", "--dry-run", "--show-values", "a=1")
    assert run(*words).stdout == "~ a\n    ttl: 1h0m0s -> none\n"
    assert "changed 1" in run("kv", "import", "a=1").stderr
    assert run(*words).stdout == ""


def test_rollback_asks_only_before_it_empties_a_prefix(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvnode.cli.commands.undo.is_interactive", lambda: True)
    empty = write(run, "put other 1")
    filled = write(run, "put app/a 1")
    write(run, "put app/b 1")
    write(run, f"rollback --recurse app/ {filled}")
    declined = run("kv", "rollback", "--recurse", "app/", str(empty), stdin="n\n")
    assert re.match(rf"index {empty} is from \d{{4}}-", declined.stderr)
    assert (declined.exit_code, keys(run)) == (1, ["app/a", "other"])
    write(run, f"rollback --recurse app/ {empty} --yes")
    assert keys(run) == ["other"]


@pytest.mark.parametrize("name", ["jobs", "x/jobs/"])
def test_rollback_excludes_a_subfolder(run: Run, name: str) -> None:
    before = write(run, "import x/a=1 x/jobs/done=1 x/jobs-max=1")
    write(run, "import --prefix x/ --prune jobs/new=1")
    done = run(
        "kv", "rollback", "--recurse", "x/", str(before), "--exclude", name, "--exclude", "job"
    )
    assert re.findall(r"--exclude (\S+) matches no key", done.stderr) == ["x/job"]
    assert keys(run) == ["x/a", "x/jobs-max", "x/jobs/new"]


@pytest.mark.parametrize(
    "line",
    [
        "delete --recurse app --force",
        "delete --recurse 'é x/' -o json",
        "cp --recurse app/ copy/",
        "mv --recurse app/ moved/",
        "txn",
        "import app/a=2 b=2",
        pytest.param(
            " ".join(["import big=" + "x" * 20_000, *map("{}=1".format, range(200))]), id="batches"
        ),
    ],
)
def test_change_of_many_keys_prints_its_undo(run: Run, line: str) -> None:
    run("kv", "import", "app/a=1", "app/b=1", "app-prod/a=1", "é x/a=1")
    before = run("kv", "export").stdout
    done = run("kv", *shlex.split(line), stdin="delete-tree app/\nput c 1")
    assert run(*hinted_undo(done)).exit_code == 0
    assert run("kv", "export").stdout == before


def test_write_without_effect_prints_no_undo(run: Run) -> None:
    for count in (2, 200):
        words = ("kv", "import", *map("{}=1".format, range(count)))
        assert ["to undo" in run(*words).stderr for _ in range(2)] == [True, False]
    assert "to undo" not in run("kv", "delete", "--recurse", "absent/").stderr


def test_printed_undo_names_the_cluster_and_only_its_own_writes(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.argv", ["kvnode", "-http-addr=localhost:1", "--token", "secret"])
    print_undo_hint([*range(1, 200), 201], "a/b")
    assert (
        capsys.readouterr().err == "to undo: kvnode kv undo --http-addr localhost:1 1..199,201 a/\n"
    )


def test_empty_source_fails_only_if_it_lacks_its_at_sign(run: Run, tmp_path: Path) -> None:
    write(run, "import shop/a=1 5m/a=1")
    (tmp_path / "backup.snap").touch()
    for source, code in (
        ("1m", 2),
        (f"{tmp_path}/backup.snap#shop/", 2),
        ("1m/", 0),
        ("no#shop", 0),
    ):
        done = run("kv", "import", "--from", source)
        assert (done.exit_code, "has no keys" in done.stderr) == (code, True)
        assert run("kv", "diff", "--recurse", "shop/", source).exit_code == (code or 1)
    assert run("kv", "diff", "--recurse", "shop/", "5m").stderr == "0 keys different, 1 equal\n"


def test_output_of_etcdctl_is_imported_with_a_warning(run: Run) -> None:
    done = run("kv", "import", '{"header":{"revision":2},"kvs":[{"key":"YQ==","value":"MQ=="}]}')
    assert (done.exit_code, "docs/migrating/etcd.md" in done.stderr) == (0, True)
    assert "warning" not in run("kv", "import", '{"kvs":[{"key":"a"}]}').stderr


def test_guessed_commands_suggest_the_right_one(run: Run) -> None:
    for guess, right in (("undo", "undo"), ("kv revert", "undo"), ("kv search", "grep")):
        assert f"use kvnode kv {right}" in run(*guess.split()).stderr


def test_log_folds_and_filters_only_on_request(run: Run, cluster_of_one: str) -> None:
    first = write(run, "import busy/db/a=1 busy/db/b=1")
    deleted = write(run, "delete --recurse busy/db/")
    with SyncKvnodeClient(cluster_of_one) as kv:
        for number in range(60):
            kv.put("busy/last-run", str(number))

    def indexes(*options: str) -> list[int]:
        rows = run("kv", "log", "busy/", *options).stdout.splitlines()[1:]
        return [int(row.split()[0]) for row in rows]

    assert len(indexes()) == 62
    assert indexes("--fold", "-n", "4")[-2:] == [deleted, first]
    assert indexes("--kind", "delete") == [deleted]
    assert indexes("--until", str(first)) == [first]
    assert "folded" not in run("kv", "log", "busy/", "-o", "json").stdout
    folded = json.loads(run("kv", "log", "busy/", "--fold", "-o", "json").stdout)
    assert folded["writes"][0]["folded"]["prefix"] == "busy/last-run"
    assert re.match(r"'1w' is \d{4}-.* \(7 d ago\)", run("kv", "log", "--since", "1w").stderr)


def test_undo_of_a_team_is_complete_only_for_its_own_write(
    admin: Admin, node_with_acls: str
) -> None:
    with SyncKvnodeClient(node_with_acls, token=MANAGEMENT) as kv:
        rules = 'key_prefix "crew/" { policy = "write" }'
        policy = kv.acl_create("policy", {"Name": "crew", "Rules": rules})
        fields = {"Description": "The crew", "Policies": [{"ID": policy["ID"]}]}
        token = kv.acl_create("token", fields)["SecretID"]
    own = hinted_undo(admin("kv import crew/a=1 crew/b=1", token=token))[2]
    other = hinted_undo(admin("kv import crew/c=1 crew/d=1"))[2]
    rows = admin("kv log crew/ --author 'the crew'", token=token).stdout.splitlines()[1:]
    assert [row.split()[0] for row in rows] == [own]
    admin(f"kv undo {own}", token=token)
    assert f"kvnode kv undo {other} crew/" in admin(f"kv undo {other}", 3, token=token).stderr
    admin(f"kv undo {other} crew/", token=token)
    assert "PREFIX/@1m" in admin("kv diff --recurse crew/ 1m", 2, token=token).stderr


def test_manual_replaces_a_lost_token(admin: Admin, node_with_acls: str) -> None:
    with SyncKvnodeClient(node_with_acls, token=MANAGEMENT) as kv:
        accessor = kv.acl_create("token", {"Description": "lost"})["AccessorID"]
        section = PAGE.read_text().split("## Revoke or replace a token")[1].split("\n## ")[0]
        for command in re.findall(r"(?m)^kvnode (.*ACCESSOR_ID)", section):
            admin(command.replace("ACCESSOR_ID", accessor))
        (clone,) = [token for token in kv.acl_list("token") if token["Description"] == "lost"]
        assert clone["AccessorID"] != accessor
