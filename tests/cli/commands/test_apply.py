"""A saved plan is applied as it was reviewed, or not at all."""

import json
import re
import stat
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from typer.testing import Result

from kvnode.client import Source, SyncKvnodeClient
from kvnode.client.network.requester import Requester
from kvnode.errors import BadRequest, StalePlan, Timeout
from tests.cli.shared_nodes import MANAGEMENT, Run
from tests.cli.writes import hinted_undo
from tests.support.processes import Agent

Admin = Callable[..., Result]
BEFORE = {"app/same": "1", "app/change": "old", "app/gone": "1", "app/jobs/1": "1"}
AFTER = {"app/same": "1", "app/change": "s3cret", "app/new": "2", "app/jobs/1": "1"}
PLAN = "kv import --prefix app/ --prune --exclude jobs --out a.plan same=1 change=s3cret new=2"


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def kv(cluster_of_one: str) -> Iterator[SyncKvnodeClient]:
    with SyncKvnodeClient(cluster_of_one) as client:
        for key, value in BEFORE.items():
            client.put(key, value)
        yield client


@pytest.fixture
def cli(run: Run, kv: SyncKvnodeClient) -> Admin:
    def cli(line: str, code: int = 0) -> Result:
        done = run(*line.split())
        assert done.exit_code == code, (line, done.output, done.exception)
        return done

    return cli


def state(kv: SyncKvnodeClient) -> dict[str, str]:
    return {pair.key: pair.text for pair in kv.list()}


def around_first_write(
    monkeypatch: pytest.MonkeyPatch, before: Callable[[], object], error: Exception | None = None
) -> None:
    """Call ``before`` between an apply's read and its write, and replace the response with ``error``."""
    request = Requester.request

    async def intercepted(self: Requester, method: str, path: str, *args: Any, **kw: Any) -> Any:
        if path != "/plan":
            return await request(self, method, path, *args, **kw)
        monkeypatch.setattr(Requester, "request", request)
        with ThreadPoolExecutor() as thread:
            thread.submit(before).result()
        reply = await request(self, method, path, *args, **kw)
        if error:
            raise error
        return reply

    monkeypatch.setattr(Requester, "request", intercepted)


def test_plan_is_private_and_is_applied_once_in_one_write(cli: Admin, kv: SyncKvnodeClient) -> None:
    as_json, planned = cli(PLAN + " -o json"), cli(PLAN)
    assert planned.stdout.splitlines()[1:] == [
        "~ app/change",
        "- app/gone",
        "+ app/new",
        "# excluded app/jobs",
        "# drift is unknown, because the cluster has no record of an earlier apply",
        "# would add 1 key, change 1, remove 1; 1 unchanged",
    ]
    assert "s3cret" not in planned.output + as_json.output
    assert stat.S_IMODE(Path("a.plan").stat().st_mode) == 0o600
    assert cli("kv apply --dry-run a.plan").stdout == planned.stdout
    assert "+s3cret" in cli("kv apply --dry-run --show-values a.plan").stdout
    assert state(kv) == BEFORE
    applied = cli("kv apply a.plan")
    assert state(kv) == AFTER
    write = kv.log("app/").writes[0]
    assert (write.created, write.changed, write.deleted) == (1, 1, 1)
    assert "already applied" in cli("kv apply a.plan").stderr
    assert kv.log("app/").writes[0] == write
    cli(" ".join(hinted_undo(applied)))
    cli("kv apply a.plan", 4)
    assert state(kv) == BEFORE


@pytest.mark.parametrize("is_racing", [False, True])
@pytest.mark.parametrize(
    ("key", "value", "verb"),
    [
        ("app/change", "hotfix", "changed"),
        ("app/gone", "needed", "changed"),
        ("app/new", "mine", "added"),
        ("app/same", "hotfix", "changed"),
        ("app/same", None, "deleted"),
        ("app/kill-switch", "on", "added"),
        ("app/jobs-paused", "on", "added"),
        ("app/same/é", "on", "added"),
    ],
)
def test_relevant_change_stops_the_apply(
    cli: Admin,
    kv: SyncKvnodeClient,
    monkeypatch: pytest.MonkeyPatch,
    key: str,
    value: str | None,
    verb: str,
    is_racing: bool,
) -> None:
    def change() -> object:
        return kv.delete(key) if value is None else kv.put(key, value)

    cli(PLAN)
    if is_racing:
        around_first_write(monkeypatch, change)
    else:
        change()
    assert f"{key} was {verb} at 2" in cli("kv apply a.plan", 4).stderr
    assert state(kv) == {name: text for name, text in (BEFORE | {key: value}).items() if text}


@pytest.mark.parametrize("is_racing", [False, True])
def test_unrelated_writes_and_locks_do_not_stop_the_apply(
    cli: Admin, kv: SyncKvnodeClient, monkeypatch: pytest.MonkeyPatch, is_racing: bool
) -> None:
    others = {"app-prod/a": "1", "app/jobs/2": "1", "app/jobs": "1", "app/same": "1"}
    session = kv.request("PUT", "/v1/session/create").json()["ID"]

    def change() -> None:
        for key, value in others.items():
            kv.put(key, value)
        kv.put("app/leader", "", release=session)
        kv.put("app/later", "", acquire=session)

    kv.put("app/leader", "", acquire=session)
    assert "# would skip app/leader" in cli(PLAN).stdout
    if is_racing:
        around_first_write(monkeypatch, change)
    else:
        change()
    cli("kv apply a.plan")
    assert state(kv) == AFTER | others | {"app/leader": "", "app/later": ""}


def test_added_key_matters_only_with_pruning(cli: Admin, kv: SyncKvnodeClient) -> None:
    cli("kv import --out a.plan app/change=new")
    kv.put("app/kill-switch", "on")
    cli("kv apply a.plan")
    assert state(kv) == BEFORE | {"app/change": "new", "app/kill-switch": "on"}


def test_empty_plan_is_checked_too(cli: Admin, kv: SyncKvnodeClient) -> None:
    cli("kv import --out a.plan app/same=1")
    cli("kv apply a.plan")
    kv.put("app/same", "2")
    cli("kv apply a.plan", 4)


def test_repeated_apply_resolves_an_unknown_outcome(
    cli: Admin, kv: SyncKvnodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    cli(PLAN)
    around_first_write(monkeypatch, lambda: None, Timeout("no response"))
    assert "repeat this command" in cli("kv apply a.plan", 1).stderr
    kv.put("app/kill-switch", "on")
    result = json.loads(cli("kv apply a.plan -o json").stdout)
    assert (result["already_applied"], "app/kill-switch" in result["hints"][0]) == (True, True)


@pytest.mark.parametrize(
    ("edit", "message"),
    [
        (lambda plan: plan.replace(b"app/new", b"app/own"), "was edited"),
        (lambda plan: plan.replace(b"\n", b"\r\n"), "CRLF"),
        (lambda plan: plan[:-20], "truncated"),
        (lambda plan: plan[:5], "truncated"),
        (lambda plan: b"", "empty"),
        (lambda plan: b"a: 1\n", "not a plan"),
    ],
)
def test_altered_file_is_rejected(
    cli: Admin, kv: SyncKvnodeClient, edit: Callable[[bytes], bytes], message: str
) -> None:
    cli(PLAN)
    Path("a.plan").write_bytes(edit(Path("a.plan").read_bytes()))
    assert message in cli("kv apply a.plan", 2).stderr
    assert state(kv) == BEFORE


def test_plan_does_not_replace_its_input(cli: Admin) -> None:
    Path("a.yaml").write_text("a: 1\n")
    assert "is not a plan" in cli("kv import --out a.yaml a.yaml", 2).stderr
    assert Path("a.yaml").read_text() == "a: 1\n"


def test_cluster_restored_from_a_backup_is_another_cluster(cli: Admin, tmp_path: Path) -> None:
    cli(PLAN)
    cli("snapshot save a.snap")
    with Agent("-dev", "--http-port=0", "--peer-port=0", cwd=tmp_path) as node:
        other = node.ready()
        cli(f"snapshot restore --http-addr {other} a.snap")
        assert "is for the cluster" in cli(f"kv apply --http-addr {other} a.plan", 2).stderr
        body = {"Cluster": "other", "Writes": [{"Key": "a", "Index": 0}]}
        with SyncKvnodeClient(other) as client, pytest.raises(BadRequest, match="another cluster"):
            client.request("PUT", "/plan", body=json.dumps(body).encode())


def test_plan_that_cannot_be_atomic_is_not_saved(cli: Admin) -> None:
    Path("many.env").write_text("".join(f"K{number}=1\n" for number in range(5001)))
    assert "5001 changes, and the limit is 5000" in cli("kv import --out a.plan many.env", 2).stderr
    large = " ".join(f"k{number}={'x' * 400_000}" for number in range(9))
    assert "too large to be applied atomically" in cli(f"kv import --out a.plan {large}", 2).stderr
    assert not Path("a.plan").exists()


@pytest.mark.parametrize("name", ["db/host", "db/", "db", "staging/db/host", "prod/db/host"])
def test_excluded_key_is_neither_copied_nor_deleted(
    cli: Admin, kv: SyncKvnodeClient, name: str
) -> None:
    cli("kv import staging/db/host=test staging/dbx=s3cret")
    line = f"kv import --from staging/ --prefix prod/ --prune --exclude {name}"
    assert cli(f"{line} --dry-run").stdout == "+ prod/dbx\n"
    assert "matches no key" not in cli(line).stderr
    assert kv.keys("prod/") == ("prod/dbx",)
    cli("kv mv staging/db/host prod/db/host")
    assert "--exclude prod/typo matches no key" in cli(f"{line} --exclude typo").stderr
    assert kv.keys("prod/") == ("prod/db/host", "prod/dbx")


def test_exclusion_may_use_the_names_in_an_export(cli: Admin) -> None:
    Path("app.json").write_text(cli("kv export app/").stdout)
    line = "kv import --from @app.json#app/ --prefix b/ --dry-run --exclude app/jobs --exclude gone"
    assert cli(line).stdout == "+ b/change\n+ b/same\n"


@pytest.mark.parametrize("options", ["", "--prune"])
@pytest.mark.parametrize(
    ("limit", "code"), [("--keys 1", 2), ("--keys 2", 0), ("--bytes 7", 2), ("--bytes 8", 0)]
)
def test_dry_run_agrees_with_the_quota(cli: Admin, options: str, limit: str, code: int) -> None:
    cli("kv put q/a 1234")
    cli(f"quota set q/ {limit}")
    try:
        for mode in ("--dry-run", "--out a.plan", ""):
            done = cli(f"kv import --prefix q/ {options} {mode} a=1 b=2", code)
            assert ("exceed the quota" in done.stderr) == bool(code)
    finally:
        cli("quota delete q/")


def test_reader_plans_and_writer_applies(admin: Admin) -> None:
    def token(name: str, policy: str) -> str:
        rules = f'key_prefix "team/app/" {{ policy = "{policy}" }}'
        rules += ' key_prefix "team/app/hidden/" { policy = "deny" }'
        admin(f"acl policy create --name plan-{name} --rules -", stdin=rules)
        created = admin(f"acl token create --policy-name plan-{name} --description {name} -o json")
        return str(json.loads(created.stdout)["SecretID"])

    reader, writer = token("reader", "read"), token("writer", "write")
    admin("kv import --prefix team/app/ a=1 same=1 hidden/a=1")
    admin("quota set team/ --keys 100")
    admin("quota set team/app/q/ --keys 1")
    plan = "kv import --prefix team/app/ --prune --out a.plan a=2 same=1"
    try:
        assert "exceed the quota" in admin(f"{plan} q/a=1 q/b=1", 2, token=reader).stderr
        assert "a quota was not checked" in admin(plan, token=reader).stderr
    finally:
        admin("quota delete team/")
        admin("quota delete team/app/q/")
    assert "key:write" in admin("kv apply a.plan", 2, token=reader).stderr
    admin("kv put team/app/kill on", token=writer)
    assert re.search(
        r"team/app/kill was added by writer at \d{4}-", admin("kv apply a.plan", 4).stderr
    )
    admin("kv delete team/app/kill", token=MANAGEMENT)
    admin("kv apply a.plan", token=writer)
    assert admin("kv get team/app/a").stdout.strip() == "2"
    admin("kv delete --recurse --yes team/app/")


def test_client_imports_layered_files(cli: Admin, kv: SyncKvnodeClient) -> None:
    Path("base.yaml").write_text("db: {host: a, port: 0777}\nhosts: [a, b]\nnone:\n")
    Path("prod.toml").write_text('hosts = ["c"]\n[db]\nhost = "b"\n')
    cli("kv import --prefix cli/ base.yaml prod.toml")
    source = Source.from_files("base.yaml", Path("prod.toml"))
    assert kv.plan(source, "cli/", prune=True).changes == ()
    kv.save_plan(kv.plan(source, "py/", prune=True), "a.plan")
    kv.put("py/kill", "on")
    with pytest.raises(StalePlan) as stale:
        kv.apply_saved("a.plan")
    assert stale.value.keys == ["py/kill"]
    kv.delete("py/kill")
    assert kv.apply_saved("a.plan").created == 4
    Path("two.yaml").write_text("a: 1\n---\na: 2\n")
    with pytest.raises(ValueError, match=r"two\.yaml: .*2 documents"):
        Source.from_files("two.yaml")
    assert Source.from_files("two.yaml", document="2").pairs["a"].value == b"2"


def test_empty_file_name_does_not_turn_a_plan_into_an_import(
    run: Run, kv: SyncKvnodeClient
) -> None:
    for source in (["a=1"], ["--from", "app/"]):
        done = run("kv", "import", "--prefix", "b/", "--out", "", *source)
        assert (done.exit_code, state(kv)) == (2, BEFORE)
        assert "--out needs a file" in done.stderr


def test_name_that_json_cannot_carry_is_not_planned(cli: Admin, kv: SyncKvnodeClient) -> None:
    done = cli("kv import --out a.plan app/caf\udce9=1", 2)
    assert ("not valid UTF-8" in done.stderr, Path("a.plan").exists()) == (True, False)
    cli("kv import --out a.plan app/café=1")
    cli("kv apply a.plan")
    assert state(kv) == BEFORE | {"app/café": "1"}


def test_id_does_not_confirm_a_guessed_value(cli: Admin) -> None:
    assert len({json.loads(cli(PLAN + " -o json").stdout)["plan"] for _ in range(2)}) == 2


def test_key_name_cannot_hide_or_forge_lines(cli: Admin, kv: SyncKvnodeClient) -> None:
    item = {"Key": "app/z\x1b[1A\x1b[2K\u202e\n```é", "Index": 0}
    kv.request("PUT", "/batch", body=json.dumps([item]).encode())
    assert "- app/z\\x1b[1A\\x1b[2K\\u202e\\n```é" in cli(PLAN).stdout.splitlines()


def test_hidden_key_does_not_count_as_deleted(admin: Admin) -> None:
    rules = 'key_prefix "hide/" { policy = "write" } key "hide/secret" { policy = "deny" }'
    admin("acl policy create --name plan-hidden --rules -", stdin=rules)
    token = json.loads(admin("acl token create --policy-name plan-hidden -o json").stdout)
    admin("kv import --prefix hide/ a=1 b=1 secret=1")
    admin("kv import --prefix hide/ --prune --out a.plan a=1 b=1")
    assert "key:read" in admin("kv apply a.plan", 2, token=token["SecretID"]).stderr
    admin("kv import --prefix hide/ --prune --out a.plan a=1 secret=1 --exclude secret")
    admin("kv apply a.plan", token=token["SecretID"])
    assert "already applied" in admin("kv apply a.plan", token=token["SecretID"]).stderr
    admin("kv delete --recurse --yes hide/")


def lose_first_response(monkeypatch: pytest.MonkeyPatch, after: Callable[[], object]) -> None:
    """Drop the response to an apply's first write, and call ``after`` before the client retries."""
    once = Requester._once

    async def intercepted(self: Requester, request: Any, timeout_s: float) -> Any:
        reply = await once(self, request, timeout_s)
        if request.url.path != "/plan":
            return reply
        monkeypatch.setattr(Requester, "_once", once)
        with ThreadPoolExecutor() as thread:
            thread.submit(after).result()
        raise Timeout("no response", took_effect="unknown")

    monkeypatch.setattr(Requester, "_once", intercepted)


def test_retry_of_a_large_plan_reports_the_write(
    cli: Admin, kv: SyncKvnodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    Path("many.env").write_text("".join(f"K{number}=1\n" for number in range(1000)))
    cli("kv import --prefix many/ --out a.plan many.env")
    lose_first_response(monkeypatch, lambda: kv.put("many/K1", "2"))
    applied = cli("kv apply a.plan")
    assert "wrote 1000 keys" in applied.stderr
    assert str(kv.log("many/").writes[1].index) in hinted_undo(applied)


def test_retry_of_a_large_plan_that_has_failed_reports_no_write(
    cli: Admin, kv: SyncKvnodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    Path("many.env").write_text("".join(f"K{number}=1\n" for number in range(4000)))
    cli("kv import --prefix many/ --out a.plan many.env")
    other = kv.plan(Source.of((f"K{number}", "2") for number in range(4000)), "many/")
    around_first_write(monkeypatch, lambda: kv.apply(other))
    lose_first_response(monkeypatch, lambda: None)
    assert "repeat this command" in cli("kv apply a.plan", 1).stderr
    with pytest.raises(StalePlan):
        kv.apply_saved("a.plan")


@pytest.mark.parametrize("more", ["", "a=1 b=1 c=1"])
def test_repeated_job_does_not_revive_keys_that_were_undone(
    cli: Admin, kv: SyncKvnodeClient, more: str
) -> None:
    kv.put("app/x", "earlier")
    kv.delete("app/x")
    cli(f"kv import --prefix app/ --out a.plan x=on y=on {more}")
    kv.delete_tree("app/")
    cli(" ".join(hinted_undo(cli("kv apply a.plan"))))
    stale = cli("kv apply a.plan", 4).stderr
    assert ("app/x was deleted" in stale, "app/y was deleted" in stale) == (True, True)
    assert state(kv) == {}


def test_review_shows_an_empty_layer_and_an_empty_value(cli: Admin) -> None:
    Path("secrets.yml").touch()
    line = "kv import --prefix app/ --out a.plan --show-values new="
    assert "has no keys" not in cli(line).stdout
    review = cli(f"{line} secrets.yml").stdout
    assert "+ app/new\n    (empty)\n# warning: secrets.yml has no keys\n" in review
    assert cli("kv apply --dry-run --show-values a.plan").stdout == review


@pytest.mark.parametrize("password", ["!hunter2", "!hunter2!x", "*hunter2"])
def test_failed_planning_removes_only_a_plan_and_quotes_no_value(cli: Admin, password: str) -> None:
    Path("bad.yml").write_text(f"a: 1\npassword: {password}\n")
    cli(PLAN)
    error = cli(f"{PLAN} bad.yml", 2).stderr
    assert ("line 2" in error, "hunter2" in error) == (True, False)
    assert "No such file" in cli("kv apply a.plan", 2).stderr
    Path("a.plan").write_text("notes")
    cli(f"{PLAN} bad.yml", 2)
    assert Path("a.plan").read_text() == "notes"
