"""Commands point out probable mistakes, are silent otherwise, and keep their JSON output parsable."""

import json
import re
import shlex
from pathlib import Path

import pytest

from tests.cli.shared_nodes import Run
from tests.cli.writes import last_write
from tests.support.examples import run_example


def keys(run: Run) -> list[str]:
    return run("kv", "list").stdout.split()


@pytest.mark.parametrize(
    ("line", "warning"),
    [
        ("mv --recurse web site --force", "also selects web-prod/; write web/"),
        ("mv --recurse web site --dry-run", "also selects web-prod/"),
        ("cp --recurse web site --force", "also selects web-prod/"),
        ("delete --recurse web --force", "also selects web-prod/"),
        ("delete --recurse api --force", "also selects api-prod/"),
        ("delete --recurse db --dry-run", "also selects db2"),
        ("txn --force", "also selects web-prod/"),
        ("rollback --recurse api {before}", "also selects api-prod/a"),
        (
            "import --prefix shop/config price=1 --dry-run",
            "as in shop/configprice; write shop/config/",
        ),
        ("cp --recurse web/ site --force", "as in siteNAME; write site/"),
        ("mv web/a web/old/ --force", "the key web/old/ itself; write web/old/a "),
        ("cp db2 old/ --dry-run", "write old/db2 "),
        ("mv web/a web/old/a", ""),
        ("mv --recurse web/ site/", ""),
        ("mv --recurse web-prod site", ""),
        ("delete web", ""),
        ("delete --recurse node-", ""),
        ("import --prefix shop/config/ price=1", ""),
        ("import --prefix shop/DB_ HOST=1", ""),
        ("import --prefix shop /price=1", ""),
        ("put cert ''", ""),
        ("put cert -", ""),
        ("put folder/", ""),
    ],
)
def test_only_a_probable_mistake_gets_a_warning(run: Run, line: str, warning: str) -> None:
    run("kv", "put", "web/a", "0")
    before = last_write(run)
    names = ("web/a", "web-prod/a", "api-prod/a", "db/a", "db2", "node-1/a", "node-2/a")
    run("kv", "import", *(f"{name}=1" for name in names))
    done = run("kv", *shlex.split(line.format(before=before)), stdin="delete-tree web")
    assert done.exit_code == 0, done.output
    assert warning in done.stderr
    assert ("warning" in done.stderr) == bool(warning)


def test_forced_purge_warns_about_a_neighbor(run: Run) -> None:
    for value in ("leaked", "rotated"):
        run("kv", "import", f"vault/a={value}", f"vault-prod/a={value}")
    done = run("kv", "purge", "--recurse", "vault", "--force")
    assert done.exit_code == 0, done.output
    assert "warning: the prefix vault also selects vault-prod/" in done.stderr


@pytest.mark.parametrize(
    ("line", "code", "remedy"),
    [
        ("kv delete --recurse web --yes", 1, "also selects web-prod/; write web/"),
        ("kv mv --recurse web site", 1, "also selects web-prod/; write web/"),
        ("kv purge --recurse web", 1, "also selects web-prod/; write web/"),
        ("kv delete --recurse job", 1, "also selects job-2/; write job/"),
        ("kv txn", 1, "also selects web-prod/; write web/"),
        ("quota set shop --keys 0", 1, "write shop/"),
        ("kv put web/a", 2, "pass - to read it from stdin"),
    ],
)
def test_mistake_that_would_lose_data_changes_nothing(
    run: Run, line: str, code: int, remedy: str
) -> None:
    run("kv", "import", "web/a=1", "web-prod/a=1", "job-2/a=1")
    before = run("kv", "export").stdout
    done = run(*line.split(), stdin="delete-tree web")
    assert (done.exit_code, remedy in done.stderr) == (code, True)
    assert (run("kv", "export").stdout, run("quota", "list", "-o", "json").stdout) == (
        before,
        "[]\n",
    )


def test_existing_quota_without_a_slash_can_be_raised(run: Run) -> None:
    assert run("quota", "set", "shop", "--keys", "5", "--force").exit_code == 0
    assert run("quota", "set", "shop", "--keys", "50").exit_code == 0
    assert run("quota", "delete", "shop").exit_code == 0


@pytest.mark.parametrize(
    ("line", "is_folder"),
    [
        ("mv web site", True),
        ("cp web/ site/ --dry-run", True),
        ("mv we site", False),
        ("mv db web/a", False),
    ],
)
def test_failed_transfer_of_a_folder_suggests_recurse(run: Run, line: str, is_folder: bool) -> None:
    run("kv", "import", "web/a=1", "db=1", "db/a=1")
    done = run("kv", *line.split())
    assert done.exit_code == 2
    assert re.findall(r"--recurse (.*)", done.stderr) == ["web/ site/"] * is_folder


@pytest.mark.parametrize("options", ["", "--format yaml", "--as-of {}"])
def test_export_warns_only_of_ttls_that_its_format_drops(run: Run, options: str) -> None:
    run("kv", "import", "t/a=1", "t/b=1")
    permanent = run("kv", "export", "t/", *options.format(last_write(run)).split())
    run("kv", "put", "--ttl", "1h", "t/b", "2")
    expiring = run("kv", "export", "t/", *options.format(last_write(run)).split())
    assert (permanent.exit_code, permanent.stderr, expiring.exit_code) == (0, "", 0)
    assert ("makes 1 key permanent" in expiring.stderr) == ("yaml" in options)
    assert ('"ttl": "1h0m0s"' in expiring.stdout) == ("yaml" not in options)


def test_json_result_of_a_rollback_reports_a_delete(run: Run) -> None:
    run("kv", "put", "old", "1")
    before = str(last_write(run))
    run("kv", "import", "old=2", "new=2")
    results = [run("kv", "rollback", key, before, "-o", "json") for key in ("old", "new", "new")]
    assert [json.loads(each.stdout)["deleted"] for each in results] == [0, 1, 0]


@pytest.fixture
def export(run: Run, tmp_path: Path) -> Path:
    """An export of ``shop/``, to which a key was added afterwards."""
    run("kv", "put", "shop/a", "1")
    file = tmp_path / "f"
    file.write_text(run("kv", "export", "shop/").stdout)
    run("kv", "put", "shop/b", "1")
    return file


@pytest.mark.parametrize("given", ["{}", "-", "--from @{}"])
@pytest.mark.parametrize(
    ("options", "code"), [("", 2), ("--prefix shop/", 1), ("--prefix shop/ --dry-run", 0)]
)
def test_pruning_import_of_an_export_names_the_right_command(
    run: Run, export: Path, given: str, options: str, code: int
) -> None:
    words = f"kv import --prune {options} {given.format(export)}".split()
    done = run(*words, stdin=export.read_text())
    assert (done.exit_code, keys(run)) == (code, ["shop/a", "shop/b"])
    (advice,) = re.findall(r"run: kvnode (.*)", done.stderr)
    assert run(*shlex.split(advice), stdin=export.read_text()).exit_code == 0
    assert keys(run) == ["shop/a"]


def test_export_is_not_imported_under_its_own_prefix(run: Run, export: Path) -> None:
    done = run("kv", "import", "--prefix", "shop/", str(export))
    assert (done.exit_code, "to keep their names, run: " in done.stderr) == (1, True)
    assert keys(run) == ["shop/a", "shop/b"]


@pytest.mark.parametrize(
    ("line", "result", "warns"),
    [
        ("--prefix shop/ --prune --force {}", "shop/shop/a", True),
        ("--prefix shop/ --prune --force --from @{}", "shop/shop/a", True),
        ("--prefix shop/ --prune shop/a=1", "shop/shop/a", False),
        ("--prefix copy/ --prune {}", "copy/shop/a shop/a shop/b", False),
        ("--prefix shop/ --force {}", "shop/a shop/b shop/shop/a", False),
        ("{}", "shop/a shop/b", False),
    ],
)
def test_other_imports_are_not_stopped(
    run: Run, export: Path, line: str, result: str, warns: bool
) -> None:
    done = run("kv", "import", *line.format(export).split())
    assert (done.exit_code, keys(run), "warning" in done.stderr) == (0, result.split(), warns)


@pytest.mark.parametrize(
    ("line", "fields"),
    [
        ("delete --recurse web --force", "hints undo"),
        ("delete --recurse web --dry-run", "hints"),
        ("mv --recurse web site --force", "hints undo"),
        ("cp --recurse web/ site/", "undo"),
        ("import --prefix web --exclude x --force a=1 b=1", "hints undo"),
        ("import --prefix web/ --prune c=1", "undo"),
        ("undo {index}", "undo"),
        ("rollback --recurse web/ {before}", "hints undo"),
        ("rollback web/a {before}", "hints"),
        ("mv web/a old/ --force", "hints"),
        ("put a 1", ""),
    ],
)
def test_json_result_has_the_hints_and_the_undo(run: Run, line: str, fields: str) -> None:
    run("kv", "put", "web-prod/a", "1")
    before = last_write(run)
    run("kv", "import", "web/a=1", "web/b=1")
    done = run("kv", *line.format(before=before, index=last_write(run)).split(), "-o", "json")
    assert (done.exit_code, done.stderr) == (0, "")
    assert json.loads(done.stdout).keys() & {"hints", "undo"} == set(fields.split())


@pytest.mark.slow
def test_hints_without_a_field_are_not_mixed_with_json(
    run: Run, cluster_of_one: str, tmp_path: Path
) -> None:
    assert "to undo" in run("kv", "txn", "-o", "json", stdin="put a 1\nput b 1").stderr
    (tmp_path / "operations").write_text("put a 2\nput b 2")
    run("kv", "put", "--ttl", "1h", "expiring", "1")
    for line in ("txn operations --output json", "log --since 1h --output json", "export"):
        command = f"kvnode kv {line} 2>&1"
        assert json.loads(
            run_example(command, {"KVNODE_HTTP_ADDR": cluster_of_one}, tmp_path).stdout
        )
