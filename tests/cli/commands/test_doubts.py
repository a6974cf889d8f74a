"""A doubt stops a command before its first write, and a clean job needs no ``--force``."""

import json
import shlex
from collections.abc import Callable
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest
from typer.testing import Result

from kvnode.client import Source
from tests.cli.shared_nodes import Run
from tests.cli.writes import hinted_undo, last_write

Cli = Callable[..., Result]


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def kv(run: Run) -> Cli:
    def kv(line: str, code: int = 0) -> Result:
        done = run("kv", *shlex.split(line))
        assert done.exit_code == code, (line, done.output, done.exception)
        return done

    return kv


def keys(kv: Cli, prefix: str = "") -> list[str]:
    return [key.removeprefix(prefix) for key in kv(f"list '{prefix}'").stdout.split()]


@pytest.mark.parametrize("mode", ["", "--out a.plan"])
@pytest.mark.parametrize("pattern", ["switches/*", "app/switches/*", "sw?tch*", "*/o[nf]*"])
def test_pattern_excludes_keys_from_pruning(kv: Cli, pattern: str, mode: str) -> None:
    kv("import --prefix app/ old=1 switches/on=1")
    done = kv(f"import --prefix app/ --prune --exclude '{pattern}' {mode} a=1")
    assert "matches no key" not in done.output
    kv("put app/switches/off 1")
    if mode:
        kv("apply a.plan")
    assert keys(kv, "app/") == ["a", "switches/off", "switches/on"]


@pytest.mark.parametrize(
    ("pattern", "kept"),
    [
        ("**/*.key", "db/in.key top.key"),
        ("s/**/top.key", "top.key"),
        ("s/*.key", "db/in.key top.key"),
        ("s/*/switches", "switches/x"),
        ("*/switches/*", "switches/x"),
        ("s*", "switches/x"),
        ("*/*", "db/in.key switches/x"),
        ("empty/*", ""),
        ("s/*/empty", ""),
        ("*.pem", None),
        ("db/*.pem", None),
        ("s/stag*/switches", None),
    ],
)
def test_pattern_protects_its_keys_or_stops_the_pruning(
    kv: Cli, pattern: str, kept: str | None
) -> None:
    kv("import --prefix s/prod/ switches/x=1 top.key=1 db/in.key=1")
    line = f"import --prefix s/prod/ --exclude '{pattern}' a=1"
    if kept is None:
        assert "this deletes keys such as s/prod/db/in.key" in kv(f"{line} --prune", 1).stderr
        kv(line)
        kept = "db/in.key switches/x top.key"
    else:
        kv(f"{line} --prune")
    assert keys(kv, "s/prod/") == ["a", *kept.split()]


@pytest.mark.parametrize("source", ["empty.yaml", "--from typo/", "--exclude a a=2"])
def test_check_that_compares_nothing_reports_no_match(kv: Cli, source: str) -> None:
    Path("empty.yaml").touch()
    kv("put app/a 1")
    assert "no key was compared" in kv(f"import --prefix app/ --check {source}", 3).stderr
    kv("import --prefix app/ --check a=1")


@pytest.mark.parametrize("mode", ["", "--prune"])
def test_export_without_ttls_hides_only_those_of_its_own_keys(kv: Cli, mode: str) -> None:
    Path("x.json").write_text('[{"key": "a", "flags": 0, "value": "MQ=="}]')
    Path("s.yaml").write_text("s: x\n")
    assert Source.from_files("x.json", "s.yaml").unknown_ttls == {"a"}
    kv("put --ttl 1h t/a 1")
    kv("put --ttl 1h t/s x")
    line = f"import --prefix t/ {mode} x.json s.yaml"
    assert kv(f"{line} --check", 4).stdout == "~ t/s\n"
    kv(line)
    kv(f"{line} --check")
    assert kv("import --check t/a=1 t/s=x", 4).stdout.startswith("~ t/a")


@pytest.mark.parametrize(
    "line", ["cp {} new/ app/", "mv {} new/ app/", "cp {} new/admins/ app/admins/"]
)
def test_copy_of_a_shorter_list_stops(kv: Cli, line: str) -> None:
    Path("old.yaml").write_text("admins: [ann, bob, eve]\nports: {1: a}\n")
    Path("new.yaml").write_text("admins: [ops]\nports: {0: a}\n")
    kv("import --prefix app/ old.yaml")
    kv("import --prefix new/ new.yaml")
    assert "--overwrite replaces it" in kv(line.format("--recurse"), 2).stderr
    line = line.format("--recurse --overwrite")
    assert "app/admins/1, app/admins/2. " in kv(line, 1).stderr
    assert kv("get app/admins/0").stdout.strip() == "ann"
    kv("delete app/admins/1")
    kv("delete app/admins/2")
    kv(line)
    assert kv("get app/admins/0").stdout.strip() == "ops"


def test_name_with_brackets_is_also_literal(kv: Cli) -> None:
    kv("import --prefix a[1]/ hosts[0]=1 old=1 x/on=1")
    kv("import --prefix a[1]/ --prune --exclude hosts[0] --exclude 'x/*' a=1")
    assert keys(kv, "a[1]/") == ["a", "hosts[0]", "x/on"]


@pytest.mark.parametrize(("name", "code"), [("switches/.*", 1), ("{switches,b}", 1), ("later", 0)])
def test_unmatched_exclusion_is_marked_and_stops_if_it_has_another_syntax(
    kv: Cli, name: str, code: int
) -> None:
    kv("put app/switches/on 1")
    line = f"import --prefix app/ --prune --exclude '{name}' --out a.plan a=1"
    kv(line, code)
    assert Path("a.plan").exists() != code
    planned = kv(f"{line} --force").stdout
    assert f"# excluded app/{name}, which matches no key\n" in planned
    assert kv("apply --dry-run a.plan").stdout == planned


@pytest.mark.parametrize("source", ["--from new/", "--from @new.yaml", "new.yaml"])
@pytest.mark.parametrize("items", ["[ops]", "[]"])
def test_shorter_list_stops_unless_it_is_excluded_or_pruned(
    kv: Cli, source: str, items: str
) -> None:
    Path("old.yaml").write_text("admins: [ann, bob, eve]\nports: {1: a, 2: b}\n")
    Path("new.yaml").write_text(f"admins: {items}\nports: {{0: a}}\n")
    kv("import --prefix app/ old.yaml")
    kv("import --prefix new/ new.yaml")
    before, line = keys(kv), f"import --prefix app/ {source}"
    for mode in ("", "--out a.plan"):
        assert "app/admins/1, app/admins/2. " in kv(f"{line} {mode}", 1).stderr
    assert "requires --force" in kv(f"{line} --dry-run").stderr
    assert keys(kv) == before
    kv(f"{line} --exclude admins")
    kv(f"{line} --prune")
    assert keys(kv, "app/") == keys(kv, "new/")


@pytest.mark.parametrize("line", ["a.yaml --prune", "--from @a.yaml", "a.yaml --out a.plan"])
def test_configuration_file_makes_an_expiring_key_permanent(kv: Cli, line: str) -> None:
    Path("a.yaml").write_text("a: x\n")
    kv("put --ttl 1h app/a x")
    kv(f"import --prefix app/ {line}")
    if "--out" in line:
        kv("apply a.plan")
    assert kv("import --dry-run app/a=x").stdout == ""


@pytest.mark.parametrize(
    "line",
    ["undo {index}", "rollback --recurse app/ {before}", "import --from app/@{before} --prune"],
)
def test_renaming_is_not_reverted_without_the_old_value(kv: Cli, run: Run, line: str) -> None:
    kv("import app/renamed=value-before-renaming app/same=1")
    before = last_write(run)
    kv("import --prefix app/ --prune new=1 same=1")
    line = line.format(before=before, index=last_write(run))
    kv("purge app/renamed")
    assert "app/renamed: its value was purged" in kv(line, 1).stderr
    assert keys(kv) == ["app/new", "app/same"]
    kv(f"{line} --force", 3)
    assert keys(kv) == ["app/same"]


def test_undo_that_only_restores_keys_skips_an_erased_one(kv: Cli) -> None:
    kv("import app/a=1 app/lost=erased-alone")
    undo = shlex.join(hinted_undo(kv("delete --recurse --yes app/"))[1:])
    kv("purge app/lost")
    kv(undo, 3)
    assert keys(kv) == ["app/a"]


def test_repeated_job_does_not_bring_back_a_purged_secret(kv: Cli) -> None:
    kv("import --prefix app/ --out a.plan undone=undone-and-purged")
    kv(shlex.join(hinted_undo(kv("apply a.plan"))[1:]))
    kv("purge app/undone")
    for option in ("", "--force"):
        assert "app/undone was deleted" in kv(f"apply a.plan {option}", 4).stderr
    assert keys(kv) == []


def test_writes_are_undone_newest_first(kv: Cli, run: Run) -> None:
    writes = []
    for line in ("put a 1", "put a 2", "delete a", "put a 3"):
        kv(line)
        writes.append(last_write(run))
    assert "conflict: a" in kv(f"undo {writes[1]}", 1).stderr
    for index in reversed(writes[1:]):
        kv(f"undo {index}")
    assert kv("get a").stdout.strip() == "1"


@pytest.mark.parametrize(
    ("doubtful", "clean"),
    [
        ("cp --recurse shop public/shop", "cp --recurse shop/ public/new/"),
        ("cp --recurse shop/ public", "cp --recurse shop-secrets vault"),
        ("mv shop/a public/", "mv shop/a public/a"),
        ("import --prefix app port=1", "import --prefix app_ port=1"),
        ("import --prefix app --exclude x port=1", "import --prefix app/ --exclude x port=1"),
    ],
)
def test_missing_slash_stops_the_write(kv: Cli, doubtful: str, clean: str) -> None:
    kv("import shop/a=1 shop-secrets/key=1")
    assert "nothing was written" in kv(doubtful, 1).stderr
    assert "requires --force" in kv(f"{doubtful} --dry-run").stderr
    assert keys(kv) == ["shop-secrets/key", "shop/a"]
    kv(f"{clean} --dry-run")
    kv(f"{doubtful} --force")
    assert keys(kv) != ["shop-secrets/key", "shop/a"]
    kv("put shop/a 1")
    kv(clean)


def test_wider_token_leaves_the_keys_that_a_plan_could_not_see(admin: Cli) -> None:
    rules = 'key_prefix "wide/" { policy = "read" } key_prefix "wide/vault/" { policy = "deny" }'
    admin("acl policy create --name plan-narrow --rules -", stdin=rules)
    created = admin("acl token create --policy-name plan-narrow -o json")
    narrow = json.loads(created.stdout)["SecretID"]
    admin("kv import --prefix wide/ old=1 vault/key=1")
    plan = "kv import --prefix wide/ --prune --out a.plan a=1"
    assert "key:read on wide/vault/key" in admin(f"{plan} vault/key=2", 2, token=narrow).stderr
    admin("kv import --dry-run wide/a=1", token=narrow)
    admin("kv import --dry-run wide/vault/key=1", 2, token=narrow)
    assert "# ACLs may hide keys" in admin(plan, token=narrow).stdout
    admin("kv put wide/vault/newer 1")
    assert "wide/vault/newer was added" in admin("kv apply a.plan", 4).stderr
    admin("kv delete wide/vault/newer")
    assert "skipped wide/vault/key: it was hidden" in admin("kv apply a.plan").stderr
    assert admin("kv list wide/").stdout.split() == ["wide/a", "wide/vault/key"]
    admin("kv delete --recurse --yes wide/")


def rewrite_plan(fields: dict[str, Any]) -> str:
    """Replace fields of ``a.plan``, give it a valid checksum, and return that."""
    content = json.loads(Path("a.plan").read_text().partition("\n")[2]) | fields
    body = json.dumps(content, separators=(",", ":")) + "\n"
    checksum = sha256(body.encode()).hexdigest()
    Path("a.plan").write_text(f"kvnode-plan 1 sha256={checksum}\n{body}")
    return checksum


def test_plan_has_the_fields_of_the_previous_release_and_needs_no_final_newline(kv: Cli) -> None:
    kv("import --prefix app/ --prune --out a.plan a=1")
    text = Path("a.plan").read_text()
    assert " ".join(json.loads(text.partition("\n")[2])) == (
        "cluster index prefix prune changes equal excluded skipped gaps salt"
    )
    checksum = rewrite_plan({})
    Path("a.plan").write_text(text.rstrip("\n"))
    assert f"applied plan {checksum[:16]}" in kv("apply a.plan").stderr


@pytest.mark.parametrize(
    "fields",
    [
        {"prefix": 1},
        {"index": "1"},
        {"prune": "no"},
        {"equal": []},
        {"gaps": None},
        {"excluded": "abc"},
        {"excluded": [1]},
        {"changes": {"app/a": [0, "", "not base64", 0]}},
        {"changes": {"app/a": [0, "", 1, 0]}},
        {"changes": {"app/a": [0, "", "", -1]}},
        {"changes": {"app/\ud800": [0, "", "", 0]}},
        {"changes": {"other/a": [0, "", "", 0]}},
    ],
)
def test_malformed_plan_with_a_valid_checksum_is_rejected(kv: Cli, fields: dict[str, Any]) -> None:
    kv("import --prefix app/ --out a.plan a=1")
    rewrite_plan(fields)
    assert "the plan is malformed" in kv("apply a.plan", 2).stderr


def test_pruning_names_its_one_problem(kv: Cli) -> None:
    Path("empty.yaml").touch()
    for option, code in (("--check", 3), ("", 2)):
        error = kv(f"import --prefix app/ --prune {option} empty.yaml", code).stderr
        assert ("has no keys" in error, "slash" in error) == (True, False)
    assert kv("import --prefix app --prune --check a=1", 2).stderr.endswith("ends in a slash\n")
