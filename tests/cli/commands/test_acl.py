"""``kvnode acl``, with Consul's spellings. The expected layouts are those of Consul's command."""

import json
import re
from pathlib import Path

import pytest

from tests.cli.shared_nodes import Run
from tests.support.acl.logins import CONFIG

pytestmark = pytest.mark.slow


def masked(text: str) -> str:
    text = re.sub(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", "UUID", text)
    return re.sub(r"\d{4}-\d\d-\d\d [\d:.]+ \+0000 UTC", "TIME", text)


def test_policy_and_token_grant_access_until_the_token_is_deleted(admin: Run) -> None:
    rules = 'key_prefix "shop/" { policy = "write" }'
    assert masked(admin("acl policy create -name shop -rules -", stdin=rules).stdout) == (
        f"ID:           UUID\nName:         shop\nDescription:  \nDatacenters:  \nRules:\n{rules}\n"
    )
    created = admin("acl token create -description 'the shop' -policy-name shop").stdout
    assert masked(created) == (
        "AccessorID:       UUID\nSecretID:         UUID\nDescription:      the shop\n"
        "Local:            false\nCreate Time:      TIME\nPolicies:\n   UUID - shop\n\n"
    )
    accessor, secret = created.split()[1:4:2]
    admin("kv put shop/a 1", token=secret)
    admin("kv put other 1", 2, token=secret)
    assert admin("acl token read -self", token=secret).stdout == created
    assert secret not in admin("acl token list").stdout
    assert rules in admin(f"acl token read -id {accessor} -expanded").stdout
    assert rules in admin("acl policy update -name shop -description new").stdout
    assert "shop:\n   ID:           UUID\n   Description:  new\n" in masked(
        admin("acl policy list").stdout
    )
    clone = json.loads(admin(f"acl token clone -id {accessor[:8]} -format=json").stdout)
    deleted = admin(f"acl token delete -accessor-id {accessor[:8]}").stdout
    assert deleted == f'Token "{accessor}" deleted successfully\n'
    admin("kv put shop/a 2", 2, token=secret)
    admin("kv put shop/a 2", token=clone["SecretID"])
    assert rules not in admin("acl policy update -name shop -no-merge").stdout
    admin("acl policy delete -name shop")
    admin("acl policy read -name shop", 1)


def test_token_update_replaces_or_appends_links(admin: Run) -> None:
    for name in "abc":
        admin(f"acl policy create -name {name}")
    accessor = admin("acl token create -policy-name a -service-identity web").stdout.split()[1]
    for flags, expected in (
        ("-description new", "a"),
        ("-append-policy-name b -append-policy-name a", "ab"),
        ("-policy-name c", "c"),
        ("-policy-name a -merge-policies", "ac"),
    ):
        token = json.loads(admin(f"acl token update -id {accessor} {flags} -format json").stdout)
        assert sorted(link["Name"] for link in token["Policies"]) == list(expected)
        assert (token["Description"], len(token["ServiceIdentities"])) == ("new", 1)


def test_role_update_merges_unless_told_otherwise(admin: Run, tmp_path: Path) -> None:
    (tmp_path / "t.hcl").write_text('TemplatedPolicy "builtin/service" { Name = "api" }')
    admin(f"acl role create -name r -service-identity web -templated-policy-file {tmp_path}/t.hcl")
    merged = admin("acl role update -name r -service-identity web:dc1,dc2 -node-identity n:dc1")
    assert merged.stdout.endswith(
        "Service Identities:\n   web (Datacenters: dc1, dc2)\nNode Identities:\n   n (Datacenter: dc1)\n"
        "Templated Policies:\n   builtin/service\n      Name: api\n      Datacenters: all\n\n"
    )
    assert "web" not in admin("acl role update -name r -no-merge -service-identity db").stdout
    admin("acl role delete -name r")


@pytest.mark.parametrize(
    ("line", "code", "message"),
    [
        ("acl bootstrap", 1, "acl-bootstrap-reset"),
        ("acl policy read", 2, "--id or --name"),
        ("acl policy delete -id 00000000", 1, "is not unique"),
        ("acl policy list -datacenter other", 2, "No path to datacenter"),
        ("acl token create", 2, "needs a permission"),
        ("acl token create -policy-name missing", 1, "no such policy: missing"),
        ("acl token create -node-identity n", 2, "NAME:DATACENTER"),
        ("acl token create -var name:a -service-identity a", 2, "requires --templated-policy"),
        ("acl auth-method create -name m -type jwt -config m.json", 2, "@FILE"),
    ],
)
def test_error_names_its_cause(admin: Run, line: str, code: int, message: str) -> None:
    assert message in admin(line, code).stderr


def test_templated_policy_takes_its_variables_from_options(admin: Run) -> None:
    create = "acl token create -templated-policy builtin/service -o json -var"
    assert "KEY:VALUE" in admin(f"{create} api", 2).stderr
    token = json.loads(admin(f"{create} name:api").stdout)
    admin("services register -name other", 2, token=token["SecretID"])
    admin("services register -name api", token=token["SecretID"])
    admin("services deregister -id api")
    admin(f"acl token delete -id {token['AccessorID']}")


def test_token_name_and_its_format_outlast_other_updates(admin: Run) -> None:
    accessor = admin("acl token create -name ci -service-identity web").stdout.split()[1]
    assert (
        "Name:             ci\n" in admin(f"acl token update -id {accessor} -description d").stdout
    )
    assert "Name:             cd\n" in admin(f"acl token update -id {accessor} -name cd").stdout
    admin(f"acl token delete -id {accessor}")
    options = "-name named -type jwt -config - -token-name-format '${auth_method_name}'"
    admin(f"acl auth-method create {options}", stdin=json.dumps(CONFIG))
    updated = admin("acl auth-method update -name named -description d").stdout
    assert "TokenNameFormat: ${auth_method_name}\n" in updated
    admin("acl auth-method delete -name named")


def test_template_is_created_changed_and_deleted(admin: Run) -> None:
    rules = 'key_prefix "teams/{{.Name}}/" { policy = "write" }'
    create = "acl templated-policy create -name team -rules -"
    assert (
        admin(create, stdin=rules).stdout
        == f"TemplateName: team\nDescription:  \nTemplate:\n{rules}\n"
    )
    assert "already exists" in admin(create, 1, stdin=rules).stderr
    assert admin("acl templated-policy list").stdout.endswith("builtin/service\nteam\n")
    assert '"teams/a/"' in admin("acl templated-policy preview -name team -var name:a").stdout
    secret = admin("acl token create -templated-policy team -var name:a").stdout.split()[3]
    admin("kv put teams/a/b 1", token=secret)
    assert rules in admin("acl templated-policy update -name team -description new").stdout
    starred = admin(
        "acl templated-policy update -name team -force -rules -", stdin=rules.replace('/"', '/*"')
    )
    assert "warning: templated policy team:" in starred.stderr
    admin("acl templated-policy delete -name team")
    admin("acl templated-policy read -name team", 1)
    assert '"team" does not exist' in admin("kv put teams/a/b 1", 2, token=secret).stderr
