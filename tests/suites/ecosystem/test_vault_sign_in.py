"""People sign in through Vault's OIDC provider, by the steps of providers.md and sign-in.md."""

import json
import re

import pytest
import yaml

from tests.suites.ecosystem.testbed import PROGRAMS
from tests.support.examples import Job, Terminal, terminal
from tests.support.procedures import ROOT, Page

__all__ = ["terminal"]

pytestmark = pytest.mark.integration

VAULT = "https://127.0.0.1:8200"
GROUPS = {"alice": "team-shop", "bob": "kvnode-admins", "carol": "staff"}


def start_vault(terminal: Terminal) -> None:
    """Start a Vault in which each person has a password and a group."""
    terminal.run(f"""
        mkdir bin; ln -s '{PROGRAMS}/vault' bin/
        export PATH="$PWD/bin:$PATH" VAULT_ADDR={VAULT} VAULT_CACERT="$PWD/vault-ca.pem"
    """)
    terminal.start("vault server -dev-tls -dev-tls-cert-dir=.").expect("Root Token")
    terminal.run(
        "vault auth enable userpass; mount=$(vault read -field=accessor sys/auth/userpass)"
    )
    for person, group in GROUPS.items():
        terminal.run(f"""
            vault write auth/userpass/users/{person} password=example
            id=$(vault write -field=id identity/entity name={person})
            vault write identity/entity-alias name={person} canonical_id=$id mount_accessor=$mount
            vault write identity/group name={group} member_entity_ids=$id
        """)


def register_kvnode(terminal: Terminal) -> None:
    """Follow the steps for Vault, and edit access.yaml as they and the table say."""
    page = Page("docs/operations/acls/providers.md")
    output = terminal.follow(*page.rest())
    printed = dict(re.findall(r"(?m)^(client_id|client_secret|issuer) +(\S+)", output))
    (row,) = re.findall(r"(?m)^\| \[Vault.*", page.text)
    group, pattern, *changes = re.findall("`(.*?)`", row)
    assert group == GROUPS["alice"]
    terminal.write("client-secret", printed["client_secret"])
    example = (ROOT / "examples/access.yaml").read_text()
    access = yaml.safe_load(example.replace("/kvnode-admins", GROUPS["bob"]))
    access["BindingRules"][0]["BindPattern"] = pattern
    access["AuthMethods"][0]["Config"] |= {
        "OIDCDiscoveryURL": printed["issuer"],
        "OIDCDiscoveryCACert": f"@{terminal.folder}/vault-ca.pem",
        "OIDCClientID": printed["client_id"],
        "OIDCClientSecret": f"@{terminal.folder}/client-secret",
        **yaml.safe_load("\n".join(changes)),
    }
    terminal.write("access.yaml", yaml.safe_dump(access))


def sign_in(terminal: Terminal, command: str, person: str) -> Job:
    """Start a login, and send the requests that Vault's web UI would send from the browser."""
    login = terminal.start(f"BROWSER=echo {command}")
    path = login.expect(rf"{VAULT}/ui/vault/(\S+)\n")[1]
    token = terminal.run(f"vault write -field=token auth/userpass/login/{person} password=example")
    authorize = f"curl --cacert vault-ca.pem -H 'X-Vault-Token: {token}' '{VAULT}/v1/{path}'"
    grant = json.loads(terminal.run(authorize))
    assert "code" in grant, grant
    terminal.run(f"curl 'localhost:8550/oidc/callback?code={grant['code']}&state={grant['state']}'")
    return login


def test_people_get_the_permissions_of_their_vault_groups(terminal: Terminal) -> None:
    terminal.start_secure_cluster()
    start_vault(terminal)
    register_kvnode(terminal)
    with Page("docs/operations/sign-in.md") as page:
        assert "warning" not in terminal.follow(*page.before("explain"))
        assert "teams/shop/" in terminal.follow(page.next("explain").edited("/shop", "team-shop"))
        login, use_token = page.next("kvnode login").text.split("\n", 1)

    member = sign_in(terminal, login, "alice")
    member.expect("you may write under teams/shop/")
    assert member.wait() == 0
    terminal.run(use_token + page.inline("kvnode kv put"))
    assert "alice" in terminal.run(page.inline("kvnode kv history teams"))
    assert "key:write" in terminal.fail("kvnode kv put teams/search/color red")
    terminal.run(page.inline("kvnode logout"))
    terminal.fail(page.inline("kvnode kv put"))

    outsider = sign_in(terminal, login, "carol")
    outsider.expect(page.inline("no binding rule matches"))
    assert outsider.wait() != 0
    assert sign_in(terminal, login, "bob").wait() == 0
    terminal.run("kvnode kv put teams/search/color red")
