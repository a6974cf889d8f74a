"""Templates that operators define, and the binding rules that fill them."""

import json
import uuid

import pytest

from kvnode.common import limits
from kvnode.common.tls.authority import make_ca
from kvnode.server.core.acl.models import Grants, Token, hashed, token_rows
from kvnode.server.core.acl.rules import parse_rules
from kvnode.server.core.acl.templates import check_template_rules
from kvnode.server.core.store.commands.acl import AclWrite
from tests.support.acl.client import AclClient
from tests.support.acl.logins import CONFIG, login, signed
from tests.support.acl.teams import PATH, TEAM, define, link, status_of, token_of

RULE = {"AuthMethod": "m", "BindType": "templated-policy", "BindName": "team"}


async def bind(client: AclClient, variable: str) -> None:
    await define(client)
    await client.make("auth-method", Name="m", Type="jwt", Config=CONFIG)
    await client.make("binding-rule", **RULE, BindVars={"Name": variable})


@pytest.mark.parametrize(
    ("head", "problem"),
    [
        ('key_prefix "teams/{{.Name}}"', 'write "/"'),
        ('key_prefix "teams/{{.Name}}-config/"', 'write "/"'),
        ('key_prefix "{{.Name}}/{{.Name}}"', 'write "/"'),
        ('KEY_PREFIX "{{.Name}}{{.Name}}/"', 'write "/"'),
        ('service_prefix "{{.Name}}"', 'such as service "{{.Name}}-api"'),
        ('service_prefix "{{.Name}}-"', 'such as service "{{.Name}}-api"'),
        ('event_prefix "on-{{.Name}}_"', 'as in event_prefix "on-{{.Name}}."'),
        ('key_prefix "teams/{{ .Name }}/"', "unknown placeholder"),
        ('key_prefix "{{.Name}}/{{.Team}}/"', "unknown placeholder"),
        ('key_prefix "teams/${value.team}/"', "unknown placeholder"),
        ('# {{.Name}}\nkey_prefix "teams/"', "no rule contains"),
    ],
)
def test_template_that_could_match_other_names_is_rejected(head: str, problem: str) -> None:
    with pytest.raises(ValueError, match=problem):
        check_template_rules(parse_rules(head + ' { policy = "write" }'))


@pytest.mark.parametrize(
    "head",
    [
        'key_prefix "{{.Name}}/"',
        'key_prefix "team-{{.Name}}/{{.Name}}/app"',
        'key "owners/{{.Name}}"',
        'service "{{.Name}}-api"',
        'event_prefix "{{.Name}}."',
    ],
)
def test_template_that_delimits_its_name_is_accepted(head: str) -> None:
    check_template_rules(parse_rules(head + ' { policy = "write" }'))


async def test_template_is_listed_previewed_and_deleted(acl_client: AclClient) -> None:
    created = await define(acl_client)
    listed = (await acl_client.request("GET", "/v1/acl/templated-policies")).json
    assert (listed["team"], "builtin/dns" in listed) == (created, True)
    assert await acl_client.make("templated-policy/name/team", **created)
    preview = "/v1/acl/templated-policy/preview/team"
    rules = (await acl_client.request("POST", preview, b'{"Name": "red"}')).json["Rules"]
    assert rules == TEAM.replace("{{.Name}}", "red")
    token = await acl_client.make("token", TemplatedPolicies=[link("red")])
    expanded = await acl_client.request("GET", f"/v1/acl/token/{token['AccessorID']}?expanded")
    assert [policy["Rules"] for policy in expanded.json["ExpandedPolicies"]] == [rules]
    assert (await acl_client.request("DELETE", PATH + "team")).status == 200
    assert (await acl_client.request("GET", PATH + "team")).status == 400


async def test_invalid_writes_are_rejected(acl_client: AclClient) -> None:
    reader = (await acl_client.token('acl = "read"'))["SecretID"]
    valid = json.dumps({"Template": TEAM})
    assert (await acl_client.request("PUT", PATH + "team", valid, reader)).status == 403
    assert (await acl_client.request("DELETE", PATH + "team", b"", reader)).status == 403
    assert (await acl_client.request("DELETE", PATH + "builtin/dns")).status == 500
    for name, fields, problem in (
        ("builtin/service", {}, "builtin"),
        ("a/b", {}, "invalid Name"),
        ("team", {"TemplateName": "other"}, "do not match"),
        ("team", {"Template": TEAM.replace("}}/", "}}")}, 'write "/"'),
        ("team", {"Template": 'key "a" { policy = "{{.Name}}" }'}, "is not deny"),
        ("team", {"Template": TEAM + " " * limits.TEMPLATE_RULES.maximum}, "the limit is"),
    ):
        body = json.dumps({"Template": TEAM} | fields)
        assert problem in (await acl_client.request("PUT", PATH + name, body)).text
    await acl_client.make("auth-method", Name="m", Type="jwt", Config=CONFIG)
    for kind, fields in (
        ("token", {"TemplatedPolicies": [link("red")]}),
        ("binding-rule", RULE | {"BindVars": {"Name": "red"}}),
    ):
        response = await acl_client.request("PUT", f"/v1/acl/{kind}", json.dumps(fields))
        assert 'no such ACL templated policy with Name "team"' in response.text


async def test_claim_selects_the_keys_of_one_team(acl_client: AclClient) -> None:
    await bind(acl_client, "${value.team}")
    secret = (await login(acl_client, signed(team="Red"))).json["SecretID"]
    assert await status_of(acl_client, secret, "teams/red/a") == 200
    for key in ("teams/blue/a", "teams/red-2/a", "teams/red", "teams/red/locked/a"):
        assert await status_of(acl_client, secret, key) == 403
    for team in (None, "", "red/", "..", "*", "{{.Name}}", 'x" { policy = "write" } key_prefix "'):
        response = await login(acl_client, signed(team=team))
        assert (response.status, "Name is missing or invalid" in response.text) == (500, True)


async def test_list_claim_grants_each_team_with_a_valid_name(acl_client: AclClient) -> None:
    await bind(acl_client, "${list.groups}")
    groups = ["red", "Domain Users", "Blue", "/", "RED"]
    token = (await login(acl_client, signed(groups=groups))).json
    assert token["TemplatedPolicies"] == [link("red"), link("blue")]
    for team, status in (("red", 200), ("blue", 200), ("green", 403)):
        assert await status_of(acl_client, token["SecretID"], f"teams/{team}/a") == status
    for nothing in (None, [], ["Domain Users"]):
        assert (await login(acl_client, signed(groups=nothing))).status == 403
    many = [f"g{number}" for number in range(limits.ACL_LINKS.maximum + 1)]
    assert "the limit is 1024" in (await login(acl_client, signed(groups=many))).text
    for fields in (
        RULE | {"BindVars": {"Name": "${list.unmapped}"}},
        RULE | {"BindVars": {"Name": "${list.groups}-${list.other}"}},
        RULE | {"BindType": "role", "BindName": "${list.groups}"},
    ):
        response = await acl_client.request("PUT", "/v1/acl/binding-rule", json.dumps(fields))
        assert "invalid BindName" in response.text


async def test_namespace_selects_the_keys_of_one_team(acl_client: AclClient, serve) -> None:
    def review(text: str) -> dict[str, object]:
        namespace = json.loads(text)["spec"]["token"]
        user = {"username": f"system:serviceaccount:{namespace}:web", "uid": "u"}
        return {"status": {"authenticated": True, "user": user}}

    url, _ = await serve({"/apis/authentication.k8s.io/v1/tokenreviews": review})
    config = {"Host": url, "CACert": make_ca().cert.decode(), "ServiceAccountJWT": "mine"}
    await define(acl_client)
    await acl_client.make("auth-method", Name="m", Type="kubernetes", Config=config)
    await acl_client.make("binding-rule", **RULE, BindVars={"Name": "${serviceaccount.namespace}"})
    for own, other in (("shop", "shop-eu"), ("shop-eu", "shop")):
        token = (await login(acl_client, own)).json
        assert token["TemplatedPolicies"] == [link(own)]
        keys = (f"teams/{own}/a", f"teams/{own}/locked/a", f"teams/{other}/a")
        statuses = [await status_of(acl_client, token["SecretID"], key) for key in keys]
        assert statuses == [200, 403, 403]


async def test_tokens_follow_their_template(acl_client: AclClient) -> None:
    await bind(acl_client, "${value.team}")
    everything = await acl_client.token('key_prefix "" { policy = "write" }')
    await acl_client.make("role", Name="red", TemplatedPolicies=[link("red")])
    by_role = await acl_client.make(
        "token", Roles=[{"Name": "red"}], Policies=everything["Policies"]
    )
    secrets = [by_role["SecretID"], (await login(acl_client, signed())).json["SecretID"]]

    async def statuses(key: str) -> list[int]:
        return [await status_of(acl_client, secret, key) for secret in secrets]

    assert await statuses("teams/red/a") == [200, 200]
    await define(acl_client, TEAM.replace("write", "read"))
    assert await statuses("teams/red/a") == [403, 403]
    assert await statuses("other") == [200, 403]

    await acl_client.request("DELETE", PATH + "team")
    assert await statuses("teams/red/locked/a") == [403, 403], "the deny is not lost"
    denied = await acl_client.request("GET", "/v1/kv/other", secret=secrets[0])
    assert 'templated policy "team" does not exist' in denied.text
    assert by_role["AccessorID"] in denied.text
    assert "no such ACL templated policy" in (await login(acl_client, signed())).text
    assert await status_of(acl_client, everything["SecretID"], "other") == 200

    await define(acl_client)
    assert await statuses("teams/red/a") == [200, 200]


async def test_token_size_counts_a_template_for_each_name(acl_client: AclClient) -> None:
    large = TEAM + " " * 16_000
    many = [link(f"t{number}") for number in range(40)]
    await define(acl_client)
    await token_of(acl_client, "red")
    await acl_client.make("role", Name="many", TemplatedPolicies=many)
    for fields in ({"TemplatedPolicies": many}, {"Roles": [{"Name": "many"}]}):
        accessor = (await acl_client.make("token", **fields))["AccessorID"]
        grown = await acl_client.request("PUT", PATH + "team", json.dumps({"Template": large}))
        assert (grown.status, accessor in grown.text) == (400, True)
        await acl_client.request("DELETE", f"/v1/acl/token/{accessor}")
    await define(acl_client, large)
    body = json.dumps({"TemplatedPolicies": many})
    assert (await acl_client.request("PUT", "/v1/acl/token", body)).status == 400


async def test_denial_does_not_show_an_accessor_that_is_the_secret(acl_client: AclClient) -> None:
    secret = str(uuid.uuid4())
    token = Token(secret, hashed(secret), grants=Grants(templates=(("missing", "red"),)))
    acl_client.node.replica.apply(AclWrite(2**40, tuple(token_rows(token))))
    denied = await acl_client.request("GET", "/v1/kv/a", secret=secret)
    assert ("does not exist" in denied.text, secret in denied.text) == (True, False)
