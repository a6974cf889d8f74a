"""``kvnode session list`` and ``destroy``, by the sessions' creators."""

import json
import uuid
from collections.abc import Iterator
from typing import Any

import pytest

from kvnode.cli.commands import session as command
from kvnode.cli.session_creators import (
    CreatedSession,
    Creator,
    CreatorFilter,
    count_by_creator,
    read_creators,
)
from kvnode.client import SyncKvnodeClient
from tests.cli.shared_nodes import MANAGEMENT, Run

SESSIONS = 'session_prefix "" { policy = "write" }\n'
OPERATOR = 'operator = "read"\n'


class Leak:
    """A token with two idle sessions and one that holds a lock, next to another client's session."""

    def __init__(self, kv: SyncKvnodeClient, address: str) -> None:
        self.kv = kv
        self.acl_paths: list[str] = []
        token = self.token(SESSIONS)
        self.accessor = token["AccessorID"]
        self.destroy = f"session destroy --accessor {self.accessor}"
        with SyncKvnodeClient(address, token=token["SecretID"]) as app:
            self.holder, *self.idle = sorted(self._create(app) for _ in range(3))
        self.bystander = self._create(kv)
        self.all = {self.holder, self.bystander, *self.idle}
        assert kv.put("leak/.lock", "", acquire=self.holder)

    @staticmethod
    def _create(kv: SyncKvnodeClient) -> str:
        body = {"LockDelay": "0s", "Behavior": "delete"}
        return kv.request("PUT", "/v1/session/create", json=body).json()["ID"]

    def token(self, rules: str) -> dict[str, Any]:
        policy = self.kv.request(
            "PUT", "/v1/acl/policy", json={"Name": uuid.uuid4().hex, "Rules": rules}
        ).json()
        body = {"Description": "billing", "Policies": [{"ID": policy["ID"]}]}
        token = self.kv.request("PUT", "/v1/acl/token", json=body).json()
        self.acl_paths += [f"token/{token['AccessorID']}", f"policy/{policy['ID']}"]
        return token

    def remaining(self) -> set[str]:
        return self.all & {session.session_id for session in self.kv.sessions()}


@pytest.fixture
def leak(node_with_acls: str) -> Iterator[Leak]:
    with SyncKvnodeClient(node_with_acls, token=MANAGEMENT) as kv:
        leak = Leak(kv, node_with_acls)
        yield leak
        for session_id in leak.all:
            kv.destroy_session(session_id)
        for path in leak.acl_paths:
            kv.request("DELETE", f"/v1/acl/{path}")


def test_filter_needs_all_its_values_and_never_matches_an_unknown_creator() -> None:
    selection = CreatorFilter("::ffff:10.0.0.1", None, "AB").validated()
    assert selection.matches(Creator("10.0.0.1", "n", "ab"))
    for other in (Creator(), Creator("10.0.0.10", "n", "ab"), Creator("10.0.0.1", "n")):
        assert not selection.matches(other)


def test_only_local_clients_are_counted_per_node() -> None:
    creators = [Creator(address, via) for address in ("127.0.0.1", "192.0.2.1") for via in "ab"]
    rows = count_by_creator(CreatedSession("", creator, False) for creator in creators)
    assert [(row["sessions"], row["via"]) for row in rows] == [(2, ""), (1, "a"), (1, "b")]


@pytest.mark.integration
def test_one_command_names_the_culprit(admin: Run, leak: Leak) -> None:
    culprit = ["127.0.0.1", "solo", leak.accessor, "billing"]
    for name in ("leak", "leak/.lock"):
        _, row = map(str.split, admin(f"session list --key {name}").stdout.splitlines())
        assert (row[0], row[-5:-1]) == (leak.holder, culprit)
    assert "No session matches" in admin("session list --key lea").stderr
    assert ["3", "1", *culprit] in map(
        str.split, admin("session list --by-creator").stdout.splitlines()
    )
    listed = json.loads(admin(f"session list --accessor {leak.accessor} -o json").stdout)
    assert [each["session_id"] for each in listed] == [leak.holder, *leak.idle]


@pytest.mark.integration
def test_holders_of_hidden_keys_are_skipped_unless_included(admin: Run, leak: Leak) -> None:
    token = leak.token(SESSIONS + OPERATOR)["SecretID"]
    plan = json.loads(admin(f"{leak.destroy} --dry-run -o json", token=token).stdout)
    assert (plan["session_ids"], plan["skipped"]) == (leak.idle, [leak.holder])
    assert leak.remaining() == leak.all
    assert json.loads(admin(f"{leak.destroy} -o json", token=token).stdout) == plan | {
        "dry_run": False
    }
    assert "--with-keys" in admin(leak.destroy, 1).stderr
    assert leak.remaining() == {leak.holder, leak.bystander}
    admin(f"{leak.destroy} --with-keys")
    assert leak.remaining() == {leak.bystander}
    assert "no session matches" in admin(leak.destroy, 1).stderr


@pytest.mark.integration
def test_session_that_acquires_a_key_after_the_list_survives(
    admin: Run, leak: Leak, monkeypatch: pytest.MonkeyPatch
) -> None:
    def read_and_acquire(cluster: Any) -> list[CreatedSession]:
        sessions = read_creators(cluster)
        leak.kv.put("leak/late", "", acquire=leak.idle[0])
        return sessions

    monkeypatch.setattr(command, "read_creators", read_and_acquire)
    assert "destroyed 1 session; skipped 2" in admin(leak.destroy).stderr
    assert leak.remaining() == leak.all - {leak.idle[1]}


@pytest.mark.integration
def test_mistakes_and_dry_runs_destroy_nothing(admin: Run, leak: Leak) -> None:
    for flags in ("--accessor ''", "--all --address ''", "--address 127.0.0.1:80", "--via solo"):
        admin(f"session destroy {flags}", 2)
    for flags in ("--all", leak.holder, "--via ''"):
        admin(f"{leak.destroy} {flags}", 2)
    for flags in ("--key ''", "--accessor ' '"):
        admin(f"session list {flags}", 2)
    admin(f"{leak.destroy} --via other", 1)
    for flags in ("--all", leak.holder, "--address 127.0.0.1"):
        assert "would destroy" in admin(f"session destroy --dry-run {flags}").stderr
    for rules, message in (
        (SESSIONS, "require operator:read"),
        (OPERATOR, "ACLs may hide others"),
        (OPERATOR + SESSIONS.replace("write", "read"), "Stopped after destroying 0 of 2"),
    ):
        assert message in admin(leak.destroy, 2, token=leak.token(rules)["SecretID"]).stderr
    assert leak.remaining() == leak.all


@pytest.mark.integration
@pytest.mark.parametrize(("flag", "answer"), [("", "y\n"), ("--yes", "")])
def test_destroying_by_address_shows_its_users_and_asks(
    admin: Run, leak: Leak, flag: str, answer: str
) -> None:
    line = f"{leak.destroy} --address 127.0.0.1"
    assert "several clients share 127.0.0.1" in admin(f"{line} --dry-run").stderr
    for refusal in ("", "n\n"):
        assert "several clients share 127.0.0.1" in admin(line, 1, stdin=refusal).stderr
    assert leak.remaining() == leak.all
    admin(f"{line} {flag}", stdin=answer)
    assert leak.remaining() == {leak.holder, leak.bystander}
