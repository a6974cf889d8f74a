"""A policy or a template is put back only as the user meant, and doubtful rules stop a command."""

import json
import uuid
from collections.abc import Callable
from typing import Any, NamedTuple

import pytest

from kvnode.cli.consul.native import NativeCommand
from kvnode.client import KvnodeClient
from tests.cli.shared_nodes import MANAGEMENT

pytestmark = pytest.mark.integration
VARIABLE = "{{.Name}}"
A, B, C = (f'key_prefix "{name}/{VARIABLE}/" {{ policy = "read" }}' for name in "abc")
STAR = 'key_prefix "shop-secrets/{{.Name}}/*" { policy = "deny" }'


class Subject(NamedTuple):
    """One policy or template."""

    admin: Callable[..., Any]
    kind: str
    name: str

    def run(self, verb: str, code: int = 0, stdin: str = "") -> Any:
        if self.kind == "policy":
            stdin = stdin.replace(VARIABLE, "shop")
        return self.admin(f"acl {self.kind} {verb} --name {self.name}", code, stdin=stdin)

    def write(self, verb: str, rules: str = "") -> int:
        """Make a change, and return its index."""
        self.run(f"{verb} --rules -" if rules else verb, stdin=rules)
        return json.loads(self.admin("changes -n 1 -o json").stdout)["changes"][0]["index"]

    def rules(self) -> str:
        found = json.loads(self.run("read -o json").stdout)
        return (
            found["Rules"].replace("/shop/", f"/{VARIABLE}/")
            if "Rules" in found
            else found["Template"]
        )


@pytest.fixture(params=["policy", "templated-policy"])
def subject(admin, request) -> Subject:
    return Subject(admin, request.param, f"p{uuid.uuid4().hex}")


def test_changes_are_undone_newest_first(subject: Subject) -> None:
    created, first = subject.write("create", A), subject.write("update", B)
    second, deleted = subject.write("update", C), subject.write("delete")
    assert "has changed since" in subject.run(f"undo {second}", 1).stderr
    subject.run(f"undo {deleted}")
    subject.run(f"undo {first}", 1)
    assert subject.rules() == C
    for index, rules in (second, B), (first, A), (first, A):
        subject.run(f"undo {index}")
        assert subject.rules() == rules
    subject.run(f"undo {created}")
    subject.run("read", 1)


def test_force_discards_a_later_change(subject: Subject) -> None:
    subject.write("create", A)
    index = subject.write("update", B)
    subject.write("update", C)
    subject.run(f"undo {index} --force")
    assert subject.rules() == A


def test_index_of_another_object_changes_neither(subject: Subject) -> None:
    other = subject._replace(name=subject.name + "-admin")
    subject.write("create", A)
    other.write("create", B)
    index = other.write("update", C)
    for wrong in index, index + 1000:
        assert "no change of" in subject.run(f"undo {wrong} --force", 1).stderr
    assert (subject.rules(), other.rules()) == (A, C)


@pytest.mark.parametrize("verb", ["create", "update"])
def test_change_during_the_undo_is_kept(subject: Subject, verb: str, monkeypatch) -> None:
    index = subject.write("create", A)
    if verb == "update":
        index = subject.write("update", B)
    get = KvnodeClient.acl_get

    async def get_then_edit(kv, kind, object_id):
        monkeypatch.undo()
        found = await get(kv, kind, object_id)
        await kv.acl_update(
            kind, object_id, found | {"Rules" if kind == "policy" else "Template": C}
        )
        return found

    monkeypatch.setattr(KvnodeClient, "acl_get", get_then_edit)
    assert "nothing was changed" in subject.run(f"undo {index}", 2).stderr
    assert subject.rules() == C


@pytest.mark.parametrize(("rules", "code"), [("", 2), (" \n", 2), (STAR, 1)])
def test_doubtful_rules_are_not_written(subject: Subject, rules: str, code: int) -> None:
    subject.run("create --rules -", code, rules)
    subject.write("create", A)
    subject.run("update --rules -", code, rules)
    assert subject.rules() == A


def test_forced_rules_only_warn_from_then_on(subject: Subject) -> None:
    assert "no wildcard" in subject.run("create --rules - --force", stdin=STAR).stderr
    assert "no wildcard" in subject.run("update --description new").stderr


@pytest.mark.parametrize("rules", ["", STAR])
def test_name_consul_accepts_any_rules(admin, node_with_acls: str, rules: str) -> None:
    subject = Subject(admin, "policy", uuid.uuid4().hex)
    connection = [f"-http-addr={node_with_acls}", f"-token={MANAGEMENT}"]
    words = ["acl", "policy", "create", *connection, f"-name={subject.name}", "-rules", rules]
    assert (NativeCommand(words).run(), subject.rules()) == (0, rules)
