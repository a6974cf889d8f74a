"""``kvnode kv log|undo|rollback``, and the sources of ``diff``, ``import`` and ``export``."""

import json
import re
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest
from typer.testing import Result

from kvnode.cli.keys.moments import parse_moment
from kvnode.cli.keys.sources import Location
from kvnode.client import SyncKvnodeClient
from tests.cli.shared_nodes import MANAGEMENT, Run
from tests.cli.writes import hinted_undo, last_write
from tests.support.ports import free_ports

Admin = Callable[..., Result]


@pytest.fixture
def deleted(run: Run) -> int:
    """The index of a write that has deleted ``shop/``."""
    run("kv", "put", "--flags", "7", "--ttl", "1h", "shop/a", "one")
    run("kv", "put", "shop/b", "two")
    run("kv", "delete", "--recurse", "shop/")
    return int(last_write(run))


def test_rollback_of_a_folder_requires_recurse(run: Run, deleted: int) -> None:
    for name in ("shop/", "shop"):
        done = run("kv", "rollback", name, str(deleted - 1))
        assert (done.exit_code, "pass --recurse shop/" in done.stderr) == (1, True)
    absent = run("kv", "rollback", "absent", str(deleted))
    assert (absent.exit_code, absent.stderr[:15]) == (0, "nothing changed")
    done = run("kv", "rollback", "--recurse", "shop/", str(deleted - 1))
    assert (done.exit_code, done.stderr.splitlines()[1]) == (0, "restored 2 keys, deleted 0")
    pair = json.loads(run("kv", "get", "shop/a", "-o", "json").stdout)
    assert (pair["value"], pair["flags"], pair["ttl"]) == ("one", 7, "1h0m0s")
    assert run(*hinted_undo(done)).stderr.startswith("restored 0 keys, deleted 2\n")


def test_log_lists_writes_and_the_reach_of_the_history(run: Run, deleted: int) -> None:
    done = run("kv", "log", "shop/", "--since", "1h", "-n", "2")
    index, when, *rest = done.stdout.splitlines()[1].split()
    assert (index, rest) == (str(deleted), ["-", "delete-tree", "deleted", "2", "shop/a", "shop/b"])
    assert 0 <= (datetime.now(UTC) - parse_moment(when)).total_seconds() < 3600
    assert "--limit is 2" in done.stderr
    assert "incomplete" not in run("kv", "log", "shop/", "--since", str(deleted - 1)).stderr
    assert re.search(r"reaches back to \d{4}-.* ago\)", done.stderr)


def test_undo_shows_values_and_stops_at_a_conflict(run: Run, deleted: int) -> None:
    run("kv", "put", "shop/b", "later")
    shown = run("kv", "undo", "--dry-run", str(deleted))
    assert shown.stdout.splitlines() == [
        "+ shop/a", "    flags: none -> 7", "    ttl: none -> 1h0m0s", "    +one",
        "! shop/b", "    -later", "    +two",
    ]  # fmt: skip
    stopped = run("kv", "undo", str(deleted))
    assert (shown.exit_code, stopped.exit_code) == (1, 1)
    assert "conflict: shop/b" in stopped.stderr
    assert run("kv", "list", "shop/").stdout == "shop/b\n"
    done = run("kv", "undo", str(deleted), "--on-conflict", "skip", "-o", "json")
    assert (done.exit_code, list(json.loads(done.stdout)["skipped"])) == (0, ["shop/b"])
    assert run("kv", "get", "shop/a").stdout == "one"


def test_undo_reports_what_it_cannot_do(run: Run, deleted: int) -> None:
    assert run("kv", "undo", str(deleted), "elsewhere/").exit_code == 1
    assert [run("kv", "undo", bad).exit_code for bad in ("1h", "3..", "999999999")] == [2, 2, 2]
    run("kv", "purge", "shop/b")
    done = run("kv", "undo", f"{deleted}..{deleted + 1}", "shop/")
    assert done.exit_code == 3
    assert done.stderr.startswith(
        "skipped shop/b: its value was purged or has expired\nrestored 1 key,"
    )
    export = run("kv", "export", "shop/", "--as-of", str(deleted - 1))
    assert (export.exit_code, export.stdout, "shop/b" in export.stderr) == (2, "", True)


def test_earlier_state_is_read_by_index_or_time(run: Run, deleted: int) -> None:
    then = ("--as-of", str(deleted - 1))
    assert run("kv", "export", "shop", "--format", "env", *then).stdout == "a=one\nb=two\n"
    assert "b = two" in run("kv", "get", "--recurse", "shop/", *then).stdout
    run("kv", "put", "shop/b", "three")
    when = datetime.now(UTC).astimezone().replace(tzinfo=None).isoformat(" ")
    run("kv", "put", "shop/b", "four")
    assert run("kv", "get", "--as-of", when, "shop/b").stdout == "three"
    assert run("kv", "get", "--as-of", "0s", "shop/b").stdout == "four"
    assert run("kv", "get", "--as-of", "soon", "shop/b").exit_code == 2


def test_prune_spares_a_lock_and_is_undone_by_its_hint(run: Run, cluster_of_one: str) -> None:
    run("kv", "import", "--prefix", "app/", *(f"{number}=good" for number in range(200)))
    before, words = (
        run("kv", "export", "app/").stdout,
        ("kv", "import", "--prefix", "app/", "--prune"),
    )
    assert "good" not in run(*words, "--dry-run", "0=wrong").output
    assert "    -good\n    +wrong\n" in run(*words, "--dry-run", "--show-values", "0=wrong").stdout
    with SyncKvnodeClient(cluster_of_one) as kv, kv.lock("app/deploy"):
        done = run(*words, "0=wrong")
        assert (done.exit_code, "skipped app/deploy/.lock: session" in done.stderr) == (0, True)
        assert kv.keys("app/") == ("app/0", "app/deploy/.lock")
    assert run(*hinted_undo(done)).exit_code == 0
    assert run("kv", "export", "app/").stdout == before


def test_plain_import_reports_its_effect(run: Run) -> None:
    assert run("kv", "import", "a=1").stderr == "imported 1 keys: created 1\n"
    assert run("kv", "import", "a=1").stderr == "imported 1 keys: nothing changed\n"


def test_diff_compares_any_two_sources(run: Run, deleted: int, tmp_path: Path) -> None:
    archive, file = tmp_path / "backup.snap", tmp_path / "shop.yaml"
    file.write_text("b: two\n")
    run("kv", "undo", str(deleted))
    run("snapshot", "save", str(archive))
    run("kv", "cp", "--recurse", "shop/", "prod/")
    equal = ("prod", f"shop/@{deleted - 1}", f"@{archive}#shop/")
    assert [run("kv", "diff", "--recurse", each, "shop/").exit_code for each in equal] == [0, 0, 0]
    run("kv", "put", "prod/b", "2")
    found = run("kv", "diff", "--recurse", "prod/", f"@{file}")
    assert (found.exit_code, found.stdout) == (1, "- a\n    -one\n~ b\n    -2\n    +two\n")
    assert run("kv", "diff", "--recurse", f"shop/@{deleted}").stdout.startswith("+ a\n")
    closed = f"http://127.0.0.1:{free_ports(1)[0]}"
    for trouble in (f"@{tmp_path}/none", f"{closed}#shop/", "shop/@soon"):
        assert run("kv", "diff", "--recurse", trouble, "shop/").exit_code == 2

    offline = ("kv", "export", "--http-addr", closed, "--snapshot")
    assert run(*offline, str(archive), "shop/").stdout == run("kv", "export", "shop/").stdout
    assert run(*offline, str(file)).exit_code == 2
    assert run("kv", "import", "--from", f"@{archive}#shop/", "--prefix", "new").exit_code == 0
    assert run("kv", "diff", "--recurse", "new/", "shop/").exit_code == 0


def test_other_cluster_gets_only_its_own_token_and_hidden_keys_are_not_pruned(
    run: Run, admin: Admin, node_with_acls: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    admin("kv import --prefix far/ open=new hidden=1")
    run("kv", "import", "--prefix", "far/", "open=old", "hidden=1", "extra=1")
    rules = 'key_prefix "far/" { policy = "write" } key "far/hidden" { policy = "deny" }'
    with SyncKvnodeClient(node_with_acls, token=MANAGEMENT) as kv:
        policy = kv.acl_create("policy", {"Name": "far", "Rules": rules})
        token = kv.acl_create("token", {"Description": "Ada", "Policies": [{"ID": policy["ID"]}]})
    words = ("kv", "import", "--prune", "--from", f"{node_with_acls}#far/")
    with monkeypatch.context() as patch:
        patch.setenv("KVNODE_HTTP_TOKEN", MANAGEMENT)
        patch.setenv("KVNODE_AUTH_METHOD", "ours")
        denied = run(*words, "--token", MANAGEMENT)
    assert (denied.exit_code, "no key under 'far/' may be read" in denied.stderr) == (2, True)

    (tmp_path / "token").write_text(token["SecretID"] + "\n")
    partial = run(*words, "--other-token-file", str(tmp_path / "token"))
    assert (partial.exit_code, "skipped far/hidden: ACLs" in partial.stderr) == (3, True)
    assert run("kv", "export", "--format", "env", "far/").stdout == "extra=1\nhidden=1\nopen=new\n"
    monkeypatch.setenv("KVNODE_OTHER_TOKEN", MANAGEMENT)
    assert run(*words).exit_code == 0
    assert run("kv", "list", "far/").stdout == "far/hidden\nfar/open\n"

    admin("kv put far/open mine", token=token["SecretID"])
    for reader in (MANAGEMENT, token["SecretID"]):
        assert admin("kv log far/ -n 1", token=reader).stdout.splitlines()[1].split()[2] == "Ada"
    admin("kv delete --recurse far/")


def test_rollback_with_a_limited_token_leaves_hidden_keys_and_says_so(
    admin: Admin, node_with_acls: str
) -> None:
    rules = 'key_prefix "part/" { policy = "write" } key "part/hidden" { policy = "deny" }'
    with SyncKvnodeClient(node_with_acls, token=MANAGEMENT) as kv:
        policy = kv.acl_create("policy", {"Name": "part", "Rules": rules})
        secret = kv.acl_create("token", {"Policies": [{"ID": policy["ID"]}]})["SecretID"]
        index = kv.log(limit=0).index
        admin("kv import --prefix part/ open=1 hidden=1")
        done = admin(f"kv rollback --recurse part/ {index}", 3, token=secret)
        assert "incomplete under part/: ACLs" in done.stderr
        assert kv.keys("part/") == ("part/hidden",)
        kv.delete_tree("part/")


def test_interrupted_command_reports_its_effect_and_how_to_go_on(run: Run) -> None:
    """The first key needs a request of its own, and the quota then rejects the others."""
    run("quota", "set", "few/", "--keys", "2")
    done = run("kv", "import", "--prefix", "few/", "--prune", "a\udce9=1", "b=1", "c=1")
    assert run("quota", "delete", "few/").exit_code == 0
    assert done.exit_code == 2
    assert "not atomic" in done.stderr
    assert "stopped early: wrote 1 key, deleted 0; the same command resumes\nto undo" in done.stderr


@pytest.fixture
def berlin(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("text", "utc"),
    [
        ("1h30m", "03-29T08:30"), ("2d", "03-27T10:00"), ("5 min ago", "03-29T09:55"),
        ("9:15", "03-29T07:15"), ("14:30", "03-28T13:30"), ("09:00Z", "03-29T09:00"),
        ("2026-03-09", "03-08T23:00"), ("2026-03-09 14:30", "03-09T13:30"),
        ("2026-03-09T14:30:00-05:00", "03-09T19:30"), ("09:00:00.000+01:00", "03-29T08:00"),
        ("1w", "03-22T10:00"), ("2 weeks ago", "03-15T10:00"), ("1w2d", "03-20T10:00"),
        ("now", "03-29T10:00"), ("today", "03-28T23:00"), ("Yesterday", "03-27T23:00"),
        ("9am", "03-29T07:00"), ("12am", "03-28T23:00"), ("12pm", "03-29T10:00"),
        ("2:30 PM", "03-28T13:30"), ("yesterday at 9am", "03-28T08:00"), ("9:15 utc", "03-29T09:15"),
        ("9am PST", "03-28T17:00"), ("9:00 UTC+2", "03-29T07:00"), ("9:00 +0530", "03-29T03:30"),
        ("2026-03-09 9:30 America/New_York", "03-09T13:30"), ("2026-03-09T14:30 CET", "03-09T13:30"),
    ],
)  # fmt: skip
def test_times_are_local_and_in_the_past(berlin: None, text: str, utc: str) -> None:
    """It is noon on the first day of summer time."""
    now = datetime(2026, 3, 29, 10, tzinfo=UTC)
    assert parse_moment(text, now) == datetime.fromisoformat(f"2026-{utc}Z")


MISTYPED = ("9:", ":", "13pm", "UTC", "9am Mars/Base", "9am Europe", "9am +99", "..w", "9999999w")


@pytest.mark.parametrize(
    "text", ["", "-1", "-1h", "1.5", "25:00", "2026-13-01", "99999999d", *MISTYPED]
)
def test_invalid_time_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="is not an index"):
        parse_moment(text)


@pytest.mark.parametrize(
    ("text", "parts"),
    [
        ("npm/@scope/", ("", "npm/@scope/", None)),
        ("/@7", ("", "", 7)),
        ("@a@b.yaml", ("@a@b.yaml", "", None)),
        (
            "http://me:pw@localhost:8500/proxy#shop@7",
            ("http://me:pw@localhost:8500/proxy", "shop/", 7),
        ),
    ],
)
def test_source_is_split_into_origin_prefix_and_time(text: str, parts: tuple[object, ...]) -> None:
    assert Location.parse(text) == (*parts, text)
