"""``kvnode changes`` names the author, shows the difference, and puts a policy back."""

import json
import re

import pytest

pytestmark = pytest.mark.integration
BEFORE = '# für den Laden\nkey_prefix "traced/" { policy = "write" }\n'
AFTER = BEFORE.replace("write", "read")


def test_edited_policy_is_traced_and_put_back(admin):
    admin("acl policy create --name traced --rules -", stdin=BEFORE)
    editor = admin("acl token create --description tracer --policy-name global-management -o json")
    secret = json.loads(editor.stdout)["SecretID"]
    admin("acl policy update --name traced --rules -", stdin=AFTER, token=secret)

    found = admin("changes --author tracer --since 1h")
    assert re.match(r"\d+  \S+  update policy traced \(\S+\) by tracer\n", found.stdout)
    assert '\n    -  key_prefix "traced/" { policy = "write" }\n' in found.stdout
    assert '\n    +  key_prefix "traced/" { policy = "read" }\n' in found.stdout
    undo = re.search(r"traced: kvnode (.*)", found.stderr)[1]
    assert admin(f"changes --old-rules {undo.split()[-1]}").stdout == BEFORE
    admin(undo)

    listed = json.loads(admin("changes --kind policy --name traced -n 2 -o json").stdout)
    assert [each["new"]["Rules"] for each in listed["changes"]] == [BEFORE, AFTER]
    assert listed["changes"][1]["author_name"] == "tracer"
    assert listed["has_more"]
    admin("changes --old-rules 1", 1)

    admin(f"acl token delete --accessor-id {json.loads(editor.stdout)['AccessorID']}")
    assert admin("changes --author tracer --since 1h").stdout == found.stdout


def test_tokens_with_one_description_are_told_apart(admin):
    accessors = []
    for number, description in enumerate(("twin", "Twin", "single")):
        create = f"acl token create --description {description} --policy-name global-management"
        token = json.loads(admin(f"{create} -o json").stdout)
        admin(f"kv put twins/{number} value", token=token["SecretID"])
        admin(f"acl role create --name twins-{number}", token=token["SecretID"])
        accessors.append(token["AccessorID"])
    labels = [f"twin ({accessors[0]})", f"Twin ({accessors[1]})", "single"]

    changes = admin("changes --kind role --name twins-").stdout
    assert re.findall(r" by (.*)", changes) == labels[::-1]
    rows = admin("kv log twins/").stdout.splitlines()[1:]
    assert [re.split(r"  +", row)[2] for row in rows] == labels[::-1]


def test_hidden_changes_are_not_reported_as_none(admin):
    secret = json.loads(admin("acl token create --service-identity web -o json").stdout)["SecretID"]
    assert "ACLs may hide changes" in admin("changes", token=secret).stderr
    admin("changes --old-rules 5", 2, token=secret)
