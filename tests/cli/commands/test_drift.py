"""A plan marks the changes outside the last apply that it would revert."""

import json
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from typer.testing import Result

from kvnode.client import SyncKvnodeClient
from tests.cli.shared_nodes import MANAGEMENT
from tests.cli.writes import hinted_undo

Admin = Callable[..., Result]
FILES = "kv import --prefix drift/ --prune --exclude switches"
VALUES = "host=a pool=10 port=1 workers=4"


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture(autouse=True)
def _without_earlier_applies(admin: Admin, node_with_acls: str) -> Iterator[None]:
    with SyncKvnodeClient(node_with_acls, token=MANAGEMENT) as kv:
        kv.request("PUT", "/applied/", body=b"{}")
        yield
        kv.delete_tree("drift/")


def token(admin: Admin, name: str, rules: str) -> str:
    admin(f"acl policy create --name drift-{name} --rules -", stdin=rules)
    created = admin(f"acl token create --policy-name drift-{name} --description {name} -o json")
    return str(json.loads(created.stdout)["SecretID"])


def drift(admin: Admin, values: str = VALUES, files: str = FILES) -> dict[str, str]:
    plan = json.loads(admin(f"{files} --dry-run -o json {values}").stdout)
    return {each["key"].removeprefix("drift/"): each["change"] for each in plan.get("drift", ())}


def test_plan_names_the_hotfix_with_its_author(admin: Admin) -> None:
    ada = token(admin, "Ada", 'key_prefix "drift/" { policy = "write" }')
    assert "# drift is unknown" in admin(f"{FILES} --out a.plan {VALUES}").stdout
    admin("kv apply a.plan")
    for line in (
        "put drift/pool 50",
        "put drift/off 1",
        "delete drift/port",
        "put drift/switches/a 1",
    ):
        admin(f"kv {line}", token=ada)
    planned = admin(f"{FILES} --out a.plan host=a pool=10 port=1 workers=8").stdout
    assert re.sub(r"at \d{4}-\S+", "at TIME", planned).splitlines()[1:] == [
        "- drift/off  # drift: added by Ada at TIME",
        "~ drift/pool  # drift: changed by Ada at TIME",
        "+ drift/port  # drift: deleted by Ada at TIME",
        "~ drift/workers",
        "# excluded drift/switches",
        "# would add 1 key, change 2, remove 1; 1 unchanged; reverts 3 keys changed outside the last apply",
    ]
    assert admin("kv apply --dry-run a.plan").stdout == planned
    undo = hinted_undo(admin("kv apply a.plan"))
    assert drift(admin, "off=1 pool=1") == {}
    admin(" ".join(undo))
    assert drift(admin, "workers=8") == {"off": "added", "pool": "changed", "workers": "changed"}


def test_adopted_or_reverted_change_is_not_drift(admin: Admin) -> None:
    admin(f"{FILES} {VALUES}")
    for line in ("put drift/pool 50", "put drift/host b", "put drift/host a", "delete drift/port"):
        admin(f"kv {line}")
    assert drift(admin, "host=c pool=10 port=1") == {"pool": "changed", "port": "deleted"}
    admin(f"{FILES} --out a.plan host=a pool=50 workers=4")
    admin("kv apply a.plan")
    assert drift(admin) == {}


def test_hotfix_stays_marked_after_applies_that_leave_it_alone(admin: Admin) -> None:
    admin(f"{FILES} --out first.plan {VALUES} db/user=a")
    admin("kv apply first.plan")
    admin("kv import --prefix drift/ --out last.plan workers=5 port=1")
    admin("kv apply last.plan")
    admin("kv import --prefix drift/ pool=50 port=2 off=1")
    admin("kv apply last.plan")  # a repeated job
    admin(f"{FILES} --exclude 'p*' --exclude off host=b workers=5 db/user=a")
    admin("kv import --prefix drift/db/ --prune name=b")
    expected = {"pool": "changed", "port": "changed", "off": "added"}
    assert drift(admin, f"{VALUES} db/user=a") == expected
    assert "reverted drift/pool, which was changed " in admin(f"{FILES} {VALUES}").stderr


def test_apply_covers_only_the_names_that_its_token_can_write(admin: Admin) -> None:
    rules = 'key_prefix "" { policy = "read" } key_prefix "drift/own/" { policy = "write" }'
    team = token(admin, "team", rules + ' key_prefix "drift/own/hid/" { policy = "deny" }')
    admin("kv import --exclude drift/own/sw --out a.plan drift/own/a=1", token=team)
    admin("kv apply a.plan", token=team)
    admin("kv import --prefix drift/ other/b=1 own/b=1 own/hid/b=1")
    assert drift(admin, "own/a=1") == {"own/b": "added"}
    for name, is_known in (("other/b", False), ("own/hid/b", False), ("own/b", True)):
        plan = admin(f"kv import --out a.plan drift/{name}=2").stdout
        assert ("drift is unknown" not in plan) == is_known


def test_check_tells_whether_the_keys_match_the_files(admin: Admin) -> None:
    rules = 'key_prefix "drift/" { policy = "read" } key "drift/x" { policy = "deny" }'
    narrow, check = token(admin, "narrow", rules), f"{FILES} --check {VALUES}"
    admin(check, 4)
    admin(f"{FILES} {VALUES}")
    admin("kv put drift/switches/a 1")
    admin("kv put --flags 3304740253564472344 drift/lock 1")
    admin(check)
    admin(check, 3, token=narrow)
    admin(f"{check} lock=2", 3)
    admin("kv put drift/off 1")
    assert "- drift/off  # drift: added" in admin(check, 4).stdout
    admin(f"kv import --prefix drift/ --check {VALUES}", token=narrow)
    assert "drift/off" in admin("kv list drift/").stdout


@pytest.mark.parametrize("may_read", [False, True])
def test_hint_names_the_permission_that_shows_authors(admin: Admin, may_read: bool) -> None:
    rules = 'key_prefix "drift/" { policy = "read" }' + ' acl = "read"' * may_read
    reader = token(admin, f"ci-{may_read}", rules)
    writer = token(admin, f"Bob-{may_read}", 'key_prefix "drift/" { policy = "write" }')
    admin(f"{FILES} {VALUES}")
    admin("kv put drift/pool 50", token=writer)
    admin("kv put drift/port 2")
    planned = admin(f"{FILES} --out a.plan {VALUES}", token=reader)
    assert ("by Bob" in planned.stdout) == may_read
    assert planned.stderr.count('acl = "read"') == (not may_read)


def test_denied_apply_names_a_key_once(admin: Admin) -> None:
    rules = 'key_prefix "drift/" { policy = "read" } key "drift/host" { policy = "write" }'
    admin("kv put drift/workers 4")
    admin(f"{FILES} --out a.plan {VALUES}")
    error = admin("kv apply a.plan", 2, token=token(admin, "viewer", rules)).stderr
    assert "Permission denied for drift/pool and 1 more; " in error
    assert (error.count("denied"), "key:write" in error) == (1, True)
