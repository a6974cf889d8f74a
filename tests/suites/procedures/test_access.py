"""The pages on ACLs, teams, logins and TLS, each from an empty cluster."""

import json
import re
import textwrap

import pytest

from tests.support.acl.logins import JWK, signed
from tests.support.examples import Terminal
from tests.support.procedures import Page

pytestmark = [pytest.mark.integration, pytest.mark.soak]


def secret_in(output: str) -> str:
    return re.findall(r"SecretID: +(\S+)", output)[-1]


def test_tokens_are_created_and_replaced(terminal: Terminal) -> None:
    with Page("docs/operations/acls.md") as page:
        page.next("dev --secure")
        terminal.start_secure_cluster()
        created = terminal.follow(*page.before("token clone"))
        (accessor,) = re.findall(r"AccessorID: +(\S+)", created)
        put = f"kvnode kv put --token {secret_in(created)}"
        terminal.run(f"{put} billing/rate 1")
        assert "key:write" in terminal.fail(f"{put} shop/rate 1")

        with terminal.application():
            replaced = terminal.follow(page.next("token clone").edited("ACCESSOR_ID", accessor))
            assert "billing/rate" in replaced
            terminal.fail(f"{put} billing/rate 2")
            terminal.run(f"kvnode kv put --token {secret_in(replaced)} billing/rate 2")

            again = page.next("kvnode changes").edited("ACCESSOR_ID", accessor)
            assert re.search(
                r"delete token(.|\n)*-Policies:\s+-  billing",
                terminal.follow(again.edited("SECRET_ID", secret_in(created))),
            )
            terminal.run(f"{put} billing/rate 3")
            assert "key:write" in terminal.fail(f"{put} shop/rate 1")


def test_edited_policy_and_maintenance_are_traced(terminal: Terminal) -> None:
    terminal.start_secure_cluster()
    rules = 'echo \'key_prefix "shop/" {{ policy = "{}" }}\' | kvnode acl policy {} --name shop --rules -'
    terminal.run(rules.format("write", "create"))
    token = "kvnode acl token create --description 'deploy job' --policy-name global-management"
    as_job = f"--token {secret_in(terminal.run(token))}"
    terminal.run(f"{rules.format('read', 'update')} {as_job}")
    one_node = "--http-addr ${KVNODE_HTTP_ADDR%%,*}"
    terminal.run(f"kvnode services register --name web --id web-2 --address 10.0.0.7 {one_node}")
    terminal.run(f"kvnode maint --enable --service web-2 --reason 'new kernel' {as_job} {one_node}")
    with Page("docs/operations/changes.md") as page:
        listed = terminal.follow(page.next("--since 2h"), varying=r"471\d")
        (index,) = re.findall(r"(?m)^(\d+) .* update policy", listed)
        terminal.follow(page.next("policy undo").edited("4711", index))
        assert '"write"' in terminal.run("kvnode acl policy read --name shop")


def test_lost_management_token_is_replaced(terminal: Terminal) -> None:
    page = Page("docs/operations/acls.md")
    bootstrap = page.inline("kvnode acl bootstrap")
    terminal.start_secure_cluster()
    with terminal.application():
        terminal.run("unset KVNODE_HTTP_TOKEN_FILE")
        for number in range(2):  # at least one of them is a follower
            terminal.run(f"export KVNODE_HTTP_ADDR=https://127.0.0.1:850{number}")
            index = re.findall(r"reset index: (\d+)", terminal.fail(bootstrap))[0]
            file = f"~/kvnode-secure/kvnode-{number}/{page.inline('acl-bootstrap-reset')}"
            secret = secret_in(terminal.run(f"echo {index} > {file}; {bootstrap}"))
            terminal.run(f"kvnode acl policy create --token {secret} --name p{number}")


def test_teams_get_their_own_keys_and_a_job_logs_in(terminal: Terminal) -> None:
    terminal.start_secure_cluster()
    output = terminal.follow(*Page("docs/operations/teams.md").rest())
    assert 'key_prefix "teams/shop/"' in output
    assert {"locked", "denied"} <= {*output.splitlines()}
    assert terminal.run("stat -c %a shop.token") == "600\n"
    assert "teams/search/" in terminal.run("kvnode quota list")
    terminal.start("kvnode lock --token-file shop.token teams/shop/deploy sleep 600")
    session = terminal.repeat("kvnode session list", r"(\S{36}) .*teams/shop/deploy")[1]
    terminal.fail(f"kvnode session destroy --token-file search.token {session}")
    terminal.run(f"kvnode session destroy --token-file shop.token {session}")

    read = "kvnode kv get --token-file search.token teams/shop/color"
    terminal.run("sed -i s,shared/,teams/, team.hcl")
    terminal.run(Page("docs/operations/teams.md").inline("kvnode acl templated-policy update"))
    terminal.repeat(read, "^red$")

    issuer = "http://127.0.0.1:9000"
    discovery = {"issuer": issuer, "jwks_uri": f"{issuer}/keys"}
    terminal.write("ci/.well-known/openid-configuration", json.dumps(discovery))
    terminal.write("ci/keys", json.dumps({"keys": [JWK]}))
    terminal.write("job.jwt", signed(iss=issuer, aud="kvnode", team="shop"))
    terminal.start("python -m http.server -b 127.0.0.1 -d ci 9000").expect("Serving")
    with Page("docs/operations/acls/login.md") as page:
        terminal.follow(page.next("auth-method").edited("https://ci.example.com", issuer))
        assert "teams/shop/" in terminal.follow(*page.before("kvnode login"))
        terminal.run("unset KVNODE_HTTP_TOKEN_FILE")
        job = page.next("kvnode login")
        terminal.follow(job, job)
    assert terminal.run("kvnode kv get --token-file shop.token teams/shop/version") == "42"
    terminal.fail("kvnode kv get --token-file job.token teams/shop/version")


def test_acl_file_is_applied_edited_and_applied_again(terminal: Terminal) -> None:
    terminal.start_secure_cluster()
    write, preview, apply = Page("docs/operations/acls/apply.md").rest()
    assert terminal.follow(write, preview).count("would be created") == 3
    assert "reports" not in terminal.run("kvnode acl policy list")
    terminal.follow(apply)
    secret = secret_in(terminal.run("kvnode acl token create --role-name analysts"))
    terminal.run(f"kvnode kv put --token {secret} reports/a 1")
    assert terminal.follow(apply).count("unchanged") == 3

    terminal.follow(write.edited('"write"', '"read"'), preview, apply)
    terminal.fail(f"kvnode kv put --token {secret} reports/a 2")
    assert terminal.run(f"kvnode kv get --token {secret} reports/a") == "1"
    assert "role analysts: deleted" in terminal.follow(write.edited("analysts", "readers"), apply)


def test_token_for_an_integration_has_its_policy(terminal: Terminal) -> None:
    page = Page("docs/operations/integrations.md")
    terminal.start_secure_cluster()
    terminal.write("vault-policy.hcl", page.find('key_prefix "vault/"').text)
    secret = secret_in(terminal.follow(page.find("kvnode acl policy create")))
    terminal.run(f"kvnode kv put --token {secret} vault/a 1")
    terminal.fail(f"kvnode kv put --token {secret} a 1")


def test_local_cluster_restarts_with_tls(terminal: Terminal) -> None:
    terminal.start_cluster()
    with Page("docs/operations/tls.md") as page:
        terminal.run(page.inline("make down"))
        assert terminal.follow(page.next("dev --tls")).count("alive") == 3
        assert "400" in terminal.fail("curl -f localhost:8500/kv/greeting")
        body = page.next("ClientTls").edited("n1.example", "127.0.0.1").edited("tls/", "data/tls/")
    main = f"async def main():\n{textwrap.indent(body.text, '    ')}"
    terminal.write("client.py", f"import asyncio\n{main}asyncio.run(main())")
    terminal.run("python client.py")
    assert (
        terminal.run("curl --cacert data/tls/ca.crt https://127.0.0.1:8502/kv/app/db") == "postgres"
    )
