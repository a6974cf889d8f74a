"""``kvnode acl apply`` with the Helm chart's ACL file, and the permissions that result."""

import json
import re
import urllib.error
import urllib.request
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from typer.testing import CliRunner, Result

from kvnode.cli.acl.file import read_acl_file
from kvnode.cli.app import app
from kvnode.cli.concurrency import CONCURRENCY
from kvnode.client import SyncKvnodeClient
from kvnode.common.tls import authority
from kvnode.errors import PermissionDenied
from tests.support.acl.logins import CONFIG, signed
from tests.support.deployment.charts import SUITE, render, the
from tests.support.ports import free_ports
from tests.support.processes import Agent
from tests.support.waiting import HANG_S

pytestmark = pytest.mark.slow

Run = Callable[..., Result]
ROOT = Path(__file__).parents[3]
EXAMPLE = ROOT / "examples/access.yaml"
MANAGEMENT = str(uuid.uuid4())
TOKENS = {name: str(uuid.uuid4()) for name in ("metrics", "jobs")}


def serve(folder: Path) -> Iterator[str]:
    """Run a node with ACLs that deny by default, and yield its URL."""
    node = Agent(
        "--dev", "--http-port=0", "--peer-port=0", "--acl-enabled", "--acl-default-policy=deny",
        f"--acl-initial-management={MANAGEMENT}", cwd=folder,
    )  # fmt: skip
    with node:
        yield node.ready()


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    yield from serve(tmp_path_factory.mktemp("node"))


@pytest.fixture
def empty_url(tmp_path: Path) -> Iterator[str]:
    """A node without the objects of other tests, such as the chart's auth method ``sso``."""
    yield from serve(tmp_path)


def run(url: str, token: str, *words: str) -> Result:
    environ = {"CONSUL_HTTP_ADDR": url, "CONSUL_HTTP_TOKEN": token}
    return CliRunner().invoke(app, list(words), env=environ)


def document(folder: Path, values: str = "") -> dict[str, Any]:
    """Return the chart's ACL file, and put the Secrets that its Job mounts into ``folder``."""
    for name, token in TOKENS.items():
        (folder / "acl").mkdir(exist_ok=True)
        (folder / "acl" / name).write_text(token + "\r\n", encoding="utf-8-sig")  # as on Windows
    (folder / "reviewer").mkdir(exist_ok=True)
    (folder / "reviewer" / "ca.crt").write_bytes(authority.make_ca().cert)
    (folder / "reviewer" / "token").write_text("a.b.c")
    (folder / "oidc").mkdir(exist_ok=True)
    (folder / "oidc" / "client-secret").write_text("secret")
    objects = render("helm-4", values or (SUITE / "values" / "acl.yaml").read_text())
    text = the(objects, "ConfigMap", "kvnode-acl")["data"]["access.json"]
    # The node checks the provider, and must not leave this machine for that.
    text = text.replace("login.example:8443", f"127.0.0.1:{free_ports(1)[0]}")
    found: dict[str, Any] = json.loads(text.replace("@/etc/kvnode", f"@{folder}"))
    return found


@pytest.mark.integration
def test_chart_tokens_have_only_the_permissions_they_need(url: str, tmp_path: Path) -> None:
    """A second apply, as Argo CD runs it, changes nothing."""
    access, file = document(tmp_path), tmp_path / "access.json"
    file.write_text(json.dumps(access))
    assert run(url, "", "acl", "apply", str(file)).exit_code == 2
    done = run(url, MANAGEMENT, "acl", "apply", str(file))
    assert done.exit_code == 0, done.output
    assert "token kvnode-jobs: created" in done.output
    assert not any(token in done.output for token in (MANAGEMENT, *TOKENS.values()))
    again = run(url, MANAGEMENT, "acl", "apply", str(file), "--output", "json")
    assert again.exit_code == 0, again.output
    reported = json.loads(again.stdout)["items"]
    assert {item["action"] for item in reported} == {"unchanged"}

    jobs, metrics = TOKENS["jobs"], TOKENS["metrics"]
    assert run(url, jobs, "kv", "put", "helm-test/a", "b").exit_code == 0
    assert run(url, jobs, "kv", "put", "a", "b").exit_code == 2
    assert json.loads(run(url, jobs, "members", "--output", "json").stdout)[0]["leader"]
    assert run(url, jobs, "operator", "raft", "list-peers").exit_code == 0
    assert run(url, jobs, "snapshot", "save", str(tmp_path / "a.snap")).exit_code == 2
    saved = run(url, MANAGEMENT, "snapshot", "save", str(tmp_path / "a.snap"))
    assert saved.exit_code == 0, saved.output
    assert status(f"{url}/metrics", metrics) == 200
    assert status(f"{url}/metrics", jobs) == 403
    assert status(f"{url}/kv/helm-test/a", metrics) == 403


def status(url: str, token: str) -> int:
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"})
    try:
        with urllib.request.urlopen(request, timeout=HANG_S) as response:
            return int(response.status)
    except urllib.error.HTTPError as error:
        error.close()
        return error.code


@pytest.mark.integration
def test_a_narrower_binding_rule_replaces_the_wide_one(url: str, tmp_path: Path) -> None:
    """Otherwise the old rule would still allow logins."""
    access, file = document(tmp_path), tmp_path / "access.json"
    for selector in ("", 'serviceaccount.name=="shop"'):
        access["BindingRules"][0]["Selector"] = selector
        file.write_text(json.dumps(access))
        assert run(url, MANAGEMENT, "acl", "apply", str(file)).exit_code == 0
    request = urllib.request.Request(
        f"{url}/v1/acl/binding-rules?authmethod=kubernetes", headers={"X-Consul-Token": MANAGEMENT}
    )
    with urllib.request.urlopen(request, timeout=HANG_S) as response:
        assert [rule["Selector"] for rule in json.load(response)] == ['serviceaccount.name=="shop"']


@pytest.mark.integration
def test_second_apply_keeps_a_token_with_a_ttl_and_updates_bind_variables(
    url: str, tmp_path: Path
) -> None:
    access, file = document(tmp_path), tmp_path / "access.json"
    access["Tokens"] = [{"SecretID": "44444444-4444-4444-8444-444444444441", "ExpirationTTL": "1h"}]
    rule = {"BindType": "templated-policy", "BindName": "builtin/service"}
    for name in ("old", "new"):
        access["BindingRules"][0] |= rule | {"BindVars": {"Name": name}}
        file.write_text(json.dumps(access))
        done = run(url, MANAGEMENT, "acl", "apply", str(file))
        assert done.exit_code == 0, done.output
        assert "binding rule builtin/service: created" in done.output
    assert "binding rule builtin/service: deleted" in done.output


def apply(url: str, folder: Path, access: object, *flags: str, token: str = MANAGEMENT) -> Result:
    (folder / "access.json").write_text(json.dumps(access))
    return run(url, token, "acl", "apply", *flags, str(folder / "access.json"))


def test_generated_secret_is_printed_once_and_its_token_is_reused(url: str, tmp_path: Path) -> None:
    with SyncKvnodeClient(url, token=MANAGEMENT) as kv:
        unrelated = kv.acl_create("token", {"Description": "ci"})
        access = {"Tokens": [{"description": "ci", "Policies": [{"Name": "global-management"}]}]}
        secret = apply(url, tmp_path, access).stdout.split()[-1]
        assert run(url, secret, "kv", "put", "ci", "1").exit_code == 0
        assert apply(url, tmp_path, access).output == "token ci: unchanged\n"
        assert "Policies" not in (kv.acl_get("token", unrelated["AccessorID"]) or {"Policies": 1})
    twice = apply(url, tmp_path, {"Tokens": access["Tokens"] * 2})
    assert (twice.exit_code, "distinct descriptions" in twice.stderr) == (2, True)
    failing = {"Tokens": [{"Description": "new"}, {"Roles": [{"Name": "missing"}]}]}
    report = json.loads(apply(url, tmp_path, failing, "-o", "json").stdout)
    assert (report["success"], len(report["items"][0]["secret"])) == (False, 36)


def test_description_cannot_match_another_token_of_the_file(url: str, tmp_path: Path) -> None:
    """Otherwise the second run would give one token the permissions of the other."""
    weak = {"Description": "job", "SecretID": str(uuid.uuid4())}
    strong = {"Description": "job", "Policies": [{"Name": "global-management"}]}
    assert apply(url, tmp_path, {"Tokens": [weak]}, "--owner=jobs").exit_code == 0
    done = apply(url, tmp_path, {"Tokens": [weak, strong]}, "--owner=jobs")
    assert run(url, weak["SecretID"], "kv", "put", "a", "1").exit_code == 2
    assert (done.exit_code, "distinct descriptions" in done.stderr) == (2, True)


def test_prune_deletes_only_the_objects_of_its_owner(url: str, tmp_path: Path) -> None:
    old, new = str(uuid.uuid4()), str(uuid.uuid4())
    token = {"Description": "app", "Policies": [{"Name": "global-management"}]}
    first = {
        "Policies": [{"Name": "stays"}, {"Name": "goes"}],
        "Roles": [{"Name": "goes"}],
        "Tokens": [token | {"SecretID": old}],
    }
    second = {"Policies": [{"Name": "stays"}], "Tokens": [token | {"SecretID": new}]}
    assert apply(url, tmp_path, first).exit_code == 0  # as an earlier release applied it
    assert "policy goes: updated" in apply(url, tmp_path, first, "--owner=a", "--prune").stderr
    assert apply(url, tmp_path, {"Policies": [{"Name": "of-b"}]}, "--owner=b").exit_code == 0
    with SyncKvnodeClient(url, token=old) as kv:
        clone = kv.acl_clone_token(kv.acl_self()["AccessorID"])["SecretID"]
    for flags, caller, reason in (
        (["--prune"], MANAGEMENT, "requires --owner"),
        (["--owner=b", "--prune"], MANAGEMENT, "policy stays is managed by a"),
        (["--owner=a", "--prune"], old, "the token that runs this command"),
    ):
        rejected = apply(url, tmp_path, second, *flags, token=caller)
        assert (rejected.exit_code, reason in rejected.stderr) == (2, True), rejected.stderr
    assert apply(url, tmp_path, second, "--owner=a", "--prune").stderr.splitlines() == [
        "policy stays: unchanged",
        "token app: created",
        "token app: deleted",
        "role goes: deleted",
        "policy goes: deleted",
    ]
    codes = [run(url, secret, "kv", "put", "a", "1").exit_code for secret in (old, new, clone)]
    assert codes == [2, 0, 0]


@pytest.mark.integration
def test_prune_deletes_an_auth_method_with_its_rules(url: str, tmp_path: Path) -> None:
    access = document(tmp_path)
    assert apply(url, tmp_path, access, "--owner=chart", "--prune").exit_code == 0
    del access["AuthMethods"], access["BindingRules"]
    done = apply(url, tmp_path, access, "--owner=chart", "--prune")
    deleted = "shop: deleted\nauth method kubernetes: deleted\nauth method sso: deleted\n"
    assert done.stderr.endswith(deleted), done.stderr


@pytest.mark.integration
def test_binding_rules_of_another_owner_are_never_deleted(url: str, tmp_path: Path) -> None:
    method = document(tmp_path)["AuthMethods"][0] | {"Name": "shared"}
    rule = {"AuthMethod": "shared", "BindType": "service", "BindName": "team"}
    platform = {"AuthMethods": [method]}
    assert apply(url, tmp_path, platform, "--owner=platform").exit_code == 0
    assert apply(url, tmp_path, {"BindingRules": [rule]}, "--owner=team").exit_code == 0
    for flags in ([], ["--owner=platform", "--prune"]):
        assert apply(url, tmp_path, platform, *flags).stderr == "auth method shared: updated\n"
    rejected = apply(url, tmp_path, {"Policies": []}, "--owner=platform", "--prune")
    assert (rejected.exit_code, "managed by team" in rejected.stderr) == (2, True)
    for owner, deleted in (("team", "binding rule team"), ("platform", "auth method shared")):
        done = apply(url, tmp_path, {"Policies": []}, f"--owner={owner}", "--prune")
        assert done.stderr == f"{deleted}: deleted\n"


@pytest.mark.parametrize(
    "text",
    [
        "{",
        "[]",
        '{"Token": []}',
        '{"Tokens": null}',
        '{"Roles": ["a"]}',
        '{"Tokens": [{"SecretID": "@/no/such/file"}]}',
        "",
        "# only a comment",
        "Policies: []\nPolicies: []",
        "Policies: [{Name: !!binary YQ==}]",
        "Quotas: [{MaxKeys: 1}]",
        "Quotas: [{Prefix: a/}]",
        "Quotas: [{Prefix: a/, MaxKeys: 1, MaxSize: 1}]",
        "Quotas: [{Prefix: a/, MaxKeys: -1}]",
        "Quotas: [{Prefix: a/, MaxBytes: much}]",
        "Quotas: [{Prefix: a/, MaxKeys: 1}, {Prefix: /a/, MaxKeys: 2}]",
    ],
)
def test_invalid_file_is_a_usage_error(text: str, tmp_path: Path) -> None:
    (tmp_path / "access").write_text(text)
    done = run("http://127.0.0.1:0", "", "acl", "apply", str(tmp_path / "access"))
    assert (done.exit_code, "127.0.0.1" in done.stderr) == (2, False), done.stderr


def test_bench_sends_the_token(url: str) -> None:
    words = ("bench", "-d", "0.1", "-c", "1", "--keys", "2", "--verify")
    done = run(url, MANAGEMENT, *words)
    assert done.exit_code == 0, done.output
    assert run(url, "", *words).exit_code != 0


@pytest.mark.integration
@pytest.mark.usefixtures("counted_bench")
def test_chart_load_test_runs_any_mix_but_cannot_touch_other_sessions(
    url: str, tmp_path: Path
) -> None:
    values = "acl: {enabled: true}\nloadTest: {enabled: true}"
    file = tmp_path / "access.json"
    file.write_text(json.dumps(document(tmp_path, values)))
    assert run(url, MANAGEMENT, "acl", "apply", str(file)).exit_code == 0
    job = the(render("helm-4", values), "CronJob", "kvnode-load-test")["spec"]["jobTemplate"]
    words = job["spec"]["template"]["spec"]["containers"][0]["args"]
    for mix in ("production", "lock,watch,txn"):
        done = run(
            url, TOKENS["jobs"], *words, f"--mix={mix}", "-d", "0.5", "--keys=32", "-o", "json"
        )
        assert done.exit_code == 0, done.output
        assert json.loads(done.stdout)["failures"] == {}
    assert json.loads(run(url, MANAGEMENT, "bench-clean", "-o", "json").stdout) == []
    with SyncKvnodeClient(url, token=MANAGEMENT) as client:
        session = client.request("PUT", "/v1/session/create").json()["ID"]
        run(url, TOKENS["jobs"], "session", "destroy", session)
        assert client.request("GET", f"/v1/session/info/{session}").json()
        assert run(url, MANAGEMENT, "session", "destroy", session).exit_code == 0


def test_large_document_is_applied_and_pruned(url: str, tmp_path: Path) -> None:
    file = tmp_path / "many.json"
    words = ("acl", "apply", "--owner", "many", "--prune", str(file))
    for count, action in ((60, "created"), (60, "unchanged"), (0, "deleted")):
        file.write_text(json.dumps({"Tokens": [{"Description": f"t{n}"} for n in range(count)]}))
        done = run(url, MANAGEMENT, *words)
        assert (done.exit_code, done.output.count(f": {action}\n")) == (0, 60), done.output


def acl_state(url: str) -> object:
    with SyncKvnodeClient(url, token=MANAGEMENT) as kv:
        index = kv.request("GET", "/v1/acl/tokens").headers["X-Consul-Index"]
        return index, kv.request("GET", "/quotas").json()


def predict_and_apply(url: str, file: Path, owner: str) -> list[str]:
    """Check that a dry run changes nothing and agrees with the real run. Return the predicted changes."""
    words = ("acl", "apply", f"--owner={owner}", "--prune", str(file))
    before = acl_state(url)
    predicted = run(url, MANAGEMENT, *words, "--dry-run")
    assert (predicted.exit_code, predicted.stdout, acl_state(url)) == (0, "", before), (
        predicted.output
    )
    done = run(url, MANAGEMENT, *words)
    assert re.sub(r"would be | \(.*\)", "", predicted.stderr) == done.stderr
    return [line for line in predicted.stderr.splitlines() if not line.endswith("unchanged")]


def test_dry_run_predicts_each_change_of_the_example(empty_url: str, tmp_path: Path) -> None:
    url = empty_url
    access = yaml.safe_load(EXAMPLE.read_text())
    access["Policies"] = [{"Name": "operators", "Rules": 'operator = "write"'}]
    # Static keys need no provider. tests/server/api/ui/test_providers.py applies the example's own method.
    access["AuthMethods"][0] |= {"Type": "jwt", "Config": CONFIG | {"BoundIssuer": "former"}}
    file = tmp_path / "access.yml"
    file.write_text(yaml.dump(access))
    assert len(predict_and_apply(url, file, "example")) == 8
    assert predict_and_apply(url, file, "example") == []

    access["Policies"][0]["Rules"] = 'operator = "read"'
    access["Templates"][0]["Description"] = "new"
    access["Roles"][0]["policies"] = access["Roles"][0].pop("Policies")
    access["Roles"][0]["ServiceIdentities"] = [{"ServiceName": "web"}]
    access["AuthMethods"][0] |= {"MaxTokenTTL": "480m", "Config": CONFIG}
    del access["BindingRules"][1], access["Quotas"][0]
    access["Quotas"][0]["MaxKeys"] = 1
    file.write_text(
        yaml.dump(access) + "---\nTokens:\n- {Description: 007, Local: true, ExpirationTTL: 1h}"
    )
    assert predict_and_apply(url, file, "example") == [
        "quota teams/shop/: would be updated (MaxKeys)",
        "policy operators: would be updated (Rules)",
        "templated policy team: would be updated (Description)",
        "role administrators: would be updated (ServiceIdentities)",
        "token 007: would be created",
        "auth method sso: would be updated (Config)",
        "binding rule administrators: would be deleted",
    ]
    assert predict_and_apply(url, file, "example") == []

    with SyncKvnodeClient(url) as kv:
        secret = kv.login("sso", signed(groups=["/shop"]))["SecretID"]
    keys = ("teams/shop/a", "teams/shop/over-the-quota", "teams/bank/a")
    assert [run(url, secret, "kv", "put", key, "1").exit_code == 0 for key in keys] == [
        True,
        False,
        False,
    ]

    file.write_text("Policies: []")
    assert "templated policy team: would be deleted" in predict_and_apply(url, file, "example")
    assert "teams/shop/" in run(url, MANAGEMENT, "quota", "list").stdout


@pytest.mark.parametrize(
    ("access", "problem"),
    [
        ({"Policies": [{"Name": "p", "Rule": ""}]}, 'unknown field "Rule"'),
        ({"Policies": [{"Name": "p", "Rules": 'keys "a" {}'}]}, 'invalid key "keys"'),
        ({"Templates": [{"TemplateName": "t", "Template": 'key_prefix "{{.Name}}" {policy="read"}'}]}, '"/"'),
        ({"Roles": [{"Name": "r", "Policies": [{"Name": "none"}]}]}, "No such ACL policy"),
        ({"Tokens": [{"AccessorID": "1"}]}, "not a valid UUID"),
        ({"AuthMethods": [{"Name": "m", "Type": "jwt"}]}, "exactly one of"),
        ({"BindingRules": [{"AuthMethod": "none"}]}, "cannot find auth method"),
    ],
)  # fmt: skip
def test_dry_run_rejects_what_the_server_rejects(
    url: str, tmp_path: Path, access: object, problem: str
) -> None:
    for flags in (["--dry-run"], []):
        done = apply(url, tmp_path, access, *flags)
        assert (done.exit_code, problem in done.stderr) == (2, True), done.stderr


def test_dry_run_needs_only_read_access_and_warns_about_an_asterisk(
    url: str, tmp_path: Path
) -> None:
    reader = {"Description": "reader", "Policies": [{"Name": "builtin/global-read-only"}]}
    secret = apply(url, tmp_path, {"Tokens": [reader]}).stdout.split()[-1]
    star = {"Name": "star", "Rules": 'key "app/*" { policy = "read" }'}
    access = {"Policies": [star], "Tokens": [reader], "Quotas": [{"Prefix": "", "MaxKeys": 0}]}
    done = apply(url, tmp_path, access, "--dry-run", "-o", "json", token=secret)
    report = json.loads(done.stdout)
    assert [item["action"] for item in report["items"]] == ["created", "created", "unchanged"]
    assert report["dry_run"]
    assert 'warning: policy star: key "app/*" has no wildcard' in done.stderr


def test_new_rule_with_an_asterisk_stops_before_any_write(url: str, tmp_path: Path) -> None:
    star = {"Name": "secrets", "Rules": 'key_prefix "shop-secrets/*" { policy = "deny" }'}
    access = {"Policies": [{"Name": "harmless"}, star]}
    assert apply(url, tmp_path, access).exit_code == 1
    assert apply(url, tmp_path, access, "--force").stderr.count(": created") == 2
    unchanged = apply(url, tmp_path, access)
    assert (unchanged.exit_code, "has no wildcard" in unchanged.stderr) == (0, True)
    star["Rules"] = star["Rules"].replace("shop", "web")
    assert apply(url, tmp_path, access).exit_code == 1


def test_empty_file_of_rules_is_an_error(url: str, tmp_path: Path) -> None:
    (tmp_path / "empty.hcl").touch()
    done = apply(url, tmp_path, {"Policies": [{"Name": "e", "Rules": f"@{tmp_path}/empty.hcl"}]})
    assert (done.exit_code, "empty.hcl is empty" in done.stderr) == (2, True)


def test_prune_keeps_a_template_that_is_still_linked(url: str, tmp_path: Path) -> None:
    template = {"TemplateName": "linked", "Template": 'key "{{.Name}}" { policy = "read" }'}
    link = {"TemplateName": "linked", "TemplateVariables": {"Name": "a"}}
    roles = {"Roles": [{"Name": "linking", "TemplatedPolicies": [link]}]}
    assert apply(url, tmp_path, {"Templates": [template]}, "--owner=t").exit_code == 0
    assert apply(url, tmp_path, roles, "--owner=r").exit_code == 0
    rejected = apply(url, tmp_path, {"Templates": []}, "--owner=t", "--prune")
    assert (rejected.exit_code, "the role linking uses" in rejected.stderr) == (2, True)
    assert apply(url, tmp_path, {"Roles": []}, "--owner=r", "--prune").exit_code == 0
    done = apply(url, tmp_path, {"Templates": []}, "--owner=t", "--prune")
    assert done.stderr == "templated policy linked: deleted\n"


@pytest.mark.integration
def test_chart_values_of_the_manual_are_applied(url: str, tmp_path: Path) -> None:
    text = (ROOT / "docs/operations/kubernetes/acls.md").read_text()
    access = document(tmp_path, re.findall(r"```yaml\n(acl:(?s:.*?))```", text)[0])
    done = apply(url, tmp_path, access, "--owner=chart", "--prune")
    assert "binding rule namespace-keys: created" in done.stderr, done.stderr
    preview = ("acl", "templated-policy", "preview", "--name=namespace-keys", "--var=name:shop")
    assert 'key_prefix "teams/shop/"' in run(url, MANAGEMENT, *preview).stdout
    assert apply(url, tmp_path, {"Policies": []}, "--owner=chart", "--prune").exit_code == 0


@pytest.mark.parametrize("is_recreated", [True, False], ids=["recreated", "unlinked"])
def test_token_whose_template_was_deleted_is_repaired_in_one_run(
    url: str, tmp_path: Path, is_recreated: bool
) -> None:
    template = {"TemplateName": "lost", "Template": 'key "{{.Name}}" { policy = "write" }'}
    links = [{"TemplateName": "lost", "TemplateVariables": {"Name": "a"}}]
    token = {"SecretID": str(uuid.uuid4()), "Description": "app"}
    access = {"Templates": [template], "Tokens": [token | {"TemplatedPolicies": links}]}
    assert apply(url, tmp_path, access, "--owner=lost").exit_code == 0
    with SyncKvnodeClient(url, token=MANAGEMENT) as kv:
        kv.acl_delete("templated-policy", "lost")
    file = tmp_path / "access.json"
    expected = "templated policy lost: would be created"
    if not is_recreated:
        file.write_text(json.dumps({"Tokens": [token]}))
        expected = "token app: would be updated (TemplatedPolicies)"
    assert predict_and_apply(url, file, "lost") == [expected]
    assert run(url, token["SecretID"], "acl", "token", "read", "--self").exit_code == 0
    assert apply(url, tmp_path, {"Tokens": []}, "--owner=lost", "--prune").exit_code == 0


@pytest.mark.parametrize("name", ["access.json", "access.yaml", "access"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32-le"])
def test_json_is_read_as_json_under_any_name(name: str, encoding: str, tmp_path: Path) -> None:
    """The YAML loader would turn the number into a string, and reject the surrogate pair."""
    access = {"AuthMethods": [{"MaxTokenTTL": 3600 * 10**9, "Description": "\N{KEY}"}]}
    (tmp_path / name).write_text(json.dumps(access, indent="\t"), encoding=encoding)
    assert read_acl_file(str(tmp_path / name)).objects == access


def test_only_a_yaml_file_may_be_in_flow_style(tmp_path: Path) -> None:
    for name in ("access.yaml", "access.json", "access"):
        (tmp_path / name).write_text("{Roles: [{Name: a}]}")
    assert read_acl_file(str(tmp_path / "access.yaml")).objects == {"Roles": [{"Name": "a"}]}
    for name in ("access.json", "access"):
        done = run("http://127.0.0.1:0", "", "acl", "apply", str(tmp_path / name))
        assert (done.exit_code, "is not JSON" in done.stderr) == (2, True)


@pytest.mark.parametrize("flags", [["--dry-run"], []])
def test_mistakes_in_a_login_give_warnings(url: str, tmp_path: Path, flags: list[str]) -> None:
    config = yaml.safe_load(EXAMPLE.read_text())["AuthMethods"][0]["Config"]
    config["OIDCDiscoveryURL"] = f"{url}/wrong"
    config["OIDCClientSecret"] = "@client-secret"
    rule = {"AuthMethod": "typo", "BindType": "templated-policy", "BindName": "builtin/service"}
    access = {
        "AuthMethods": [{"Name": "typo", "Type": "oidc", "Description": "@ops", "Config": config}],
        "BindingRules": [rule | {"BindVars": {"Name": "${list.groups}"}}],
    }
    file = tmp_path / "access.json"
    file.write_text(json.dumps(access))
    done = run(url, MANAGEMENT, "acl", "apply", *flags, str(file))
    secret, provider, groups = re.findall("warning: (.*)", done.stderr)
    assert done.exit_code == 0
    assert secret.startswith('OIDCClientSecret begins with "@"')
    assert "client-secret" not in done.output
    assert provider.endswith("cannot use OIDCDiscoveryURL: the response has status 404")
    assert "BindPattern" in groups


def test_team_of_the_example_finds_its_service(url: str, tmp_path: Path) -> None:
    template = yaml.safe_load(EXAMPLE.read_text())["Templates"][0] | {"TemplateName": "finder"}
    links = [{"TemplateName": "finder", "TemplateVariables": {"Name": "found"}}]
    access = {"Templates": [template], "Tokens": [{"Description": "f", "TemplatedPolicies": links}]}
    with SyncKvnodeClient(url, token=apply(url, tmp_path, access).stdout.split()[-1]) as kv:
        assert kv.instances("found") == ()
        kv.register_service("found")
        assert len(kv.instances("found")) == 1
        template["Template"] = re.sub("node_prefix.*", "", template["Template"])
        assert apply(url, tmp_path, access).exit_code == 0
        with pytest.raises(PermissionDenied) as denied:
            kv.instances("found")
        assert denied.value.permission == "node:read"


@pytest.mark.parametrize(
    ("former", "wanted", "owner", "is_warned"),
    [
        ({}, {"BindPattern": "/(.+)"}, "a", True),
        ({}, {"BindPattern": "/(.+)"}, "b", True),
        ({"BindPattern": "(.+)"}, {"BindPattern": "/(.+)"}, "a", True),
        ({"Selector": "x in list.groups"}, {"Selector": "y in list.groups"}, "a", True),
        ({"Selector": "x in list.groups"}, {"Selector": "y in list.groups"}, "b", False),
        ({"BindPattern": "/(.+)"}, {}, "a", False),
        ({}, {"BindPattern": "/(.+)", "BindName": "builtin/node"}, "a", False),
    ],
)
def test_wider_rule_that_stays_in_force_stops_a_new_rule(
    url: str,
    tmp_path: Path,
    former: dict[str, str],
    wanted: dict[str, str],
    owner: str,
    is_warned: bool,
) -> None:
    name = uuid.uuid4().hex
    method = {"AuthMethods": [{"Name": name, "Type": "jwt", "Config": CONFIG}]}
    rule = {
        "AuthMethod": name,
        "BindType": "templated-policy",
        "BindName": "builtin/service",
        "BindVars": {"Name": "${list.groups}"},
    }
    first = f"--owner={name}a"
    assert apply(url, tmp_path, method | {"BindingRules": [rule | former]}, first).exit_code == 0
    access = {"BindingRules": [rule | wanted]}
    for harmless in (method | access, {"BindingRules": [rule | former, rule | wanted]}):
        assert "stays in force" not in apply(url, tmp_path, harmless, first, "--dry-run").stderr
    # The second stop shows that the first one wrote nothing. An unchanged file only warns.
    for flags, stops in (["--dry-run"], 0), ([], 1), ([], 1), (["--force"], 0), ([], 0):
        done = apply(url, tmp_path, access, f"--owner={name}{owner}", *flags)
        assert (done.exit_code, "stays in force" in done.stderr) == (stops * is_warned, is_warned)


def test_audiences_of_a_kubernetes_method_are_removed_only_on_request(
    url: str, tmp_path: Path
) -> None:
    plain = {"Host": url, "CACert": authority.make_ca().cert.decode(), "ServiceAccountJWT": "a.b.c"}
    bound = plain | {"boundAudiences": ["only"]}
    method = {"Name": "bound", "Type": "kubernetes", "Config": plain}
    file = tmp_path / "access.json"
    file.write_text(json.dumps({"AuthMethods": [method]}))
    with SyncKvnodeClient(url, token=MANAGEMENT) as kv:

        def update(config: dict[str, Any]) -> Any:
            return kv.acl_update("auth-method", "bound", {"Config": config})["Config"]

        kv.acl_create("auth-method", method | {"Config": bound})
        assert update(plain) == bound
        assert update(plain | {"BoundAudiences": ["b"]}) == plain | {"BoundAudiences": ["b"]}
        assert update(plain | {"BoundAudiences": []}) == plain | {"BoundAudiences": []}
        update(bound)
        assert predict_and_apply(url, file, "bound") == [
            "auth method bound: would be updated (Description, Config)"
        ]
        assert predict_and_apply(url, file, "bound") == []
        assert update(plain) == plain
        update(bound)
        run(
            url,
            MANAGEMENT,
            "acl",
            "auth-method",
            "update",
            "--name=bound",
            "--config",
            json.dumps(plain),
        )
        assert update(plain) == plain


def test_update_without_merging_removes_the_pattern(url: str) -> None:
    words = (
        "--bind-type=templated-policy",
        "--bind-name=builtin/service",
        "--bind-vars=name=${list.groups}",
    )
    command = (url, MANAGEMENT, "acl", "binding-rule")
    with SyncKvnodeClient(url, token=MANAGEMENT) as kv:
        kv.acl_create("auth-method", {"Name": "unmerged", "Type": "jwt", "Config": CONFIG})
    created = run(
        *command, "create", "--method=unmerged", *words, "--bind-pattern=/(.+)", "--format=json"
    )
    update = (*command, "update", "--id", json.loads(created.stdout)["ID"], *words, "--format=json")
    assert "BindPattern" in json.loads(run(*update).stdout)
    assert "BindPattern" not in json.loads(run(*update, "--no-merge").stdout)


def test_keep_restored_spares_only_the_tokens_of_another_cluster(url: str, tmp_path: Path) -> None:
    file = tmp_path / "tokens.json"
    words = ("acl", "apply", "--owner", "restoring", str(file))

    def apply(*descriptions: str, options: str = "--prune --keep-restored") -> list[str]:
        """Return the descriptions of the deleted tokens, without their labels."""
        file.write_text(json.dumps({"Tokens": [{"description": each} for each in descriptions]}))
        done = run(url, MANAGEMENT, *words, *options.split())
        assert done.exit_code == 0, done.output
        return re.findall(r"token (\w+).*: deleted", done.output)

    apply("unlabeled", "restored (cluster 00000000)", options="")
    assert run(url, MANAGEMENT, *words, "--keep-restored").exit_code == 2
    assert apply("own") == ["restored", "unlabeled"]
    apply("restored (cluster 00000000)", options="")
    assert apply("own") == []
    assert sorted(apply(options="--prune")) == ["own", "restored"]


def test_keep_restored_spares_restored_binding_rules_but_not_unowned_ones(
    empty_url: str, tmp_path: Path
) -> None:
    file = tmp_path / "logins.json"
    method = {"Name": "login", "Type": "jwt", "Config": CONFIG}

    def apply(rules: dict[str, str], *options: str) -> str:
        listed = [
            {"AuthMethod": "login", "BindType": "role", "BindName": name, "Description": text}
            for name, text in rules.items()
        ]
        file.write_text(json.dumps({"AuthMethods": [method], "BindingRules": listed}))
        done = run(empty_url, MANAGEMENT, "acl", "apply", str(file), *options)
        assert done.exit_code == 0, done.output
        return done.output

    apply({"restored": "(cluster 00000000) [managed by a]", "unowned": ""})
    options = ("--owner=a", "--prune", "--keep-restored")
    assert "restored: would be kept" in apply({}, *options, "--dry-run")
    output = apply({}, *options)
    assert "binding rule restored: kept" in output
    assert "binding rule unowned: deleted" in output


def test_only_a_rollback_widens_the_policy_for_applications(url: str, tmp_path: Path) -> None:
    file = tmp_path / "policy.json"
    wide, narrow = (f'key_prefix "{prefix}" {{ policy = "write" }}' for prefix in ("", "shop/"))

    def apply(rules: str | None, *options: str) -> str:
        file.write_text(json.dumps({"Rules": rules, "DefaultRules": wide}))
        words = ("kubernetes", "apply-application-policy", "--policy=apps", f"--file={file}")
        done = run(url, MANAGEMENT, *words, *options)
        assert done.exit_code == 0, done.output
        read = run(url, MANAGEMENT, "acl", "policy", "read", "--name=apps", "--output=json")
        return str(json.loads(read.stdout)["Rules"])

    assert [apply(narrow), apply(None, "--rollback")] == [narrow, wide]
    assert [apply(narrow), apply(None), apply(None, "--rollback")] == [narrow] * 3

    granting = f'{narrow}\nacl = "write"'  # as a chart that saved no former rules has left it
    run(url, MANAGEMENT, "acl", "policy", "update", "--name=apps", f"--rules={granting}")
    assert apply(granting) == granting
    assert json.loads(apply(None)) == {"key_prefix": {"shop/": {"policy": "write"}}}


@pytest.mark.integration
def test_only_changed_objects_are_written(empty_url: str, tmp_path: Path) -> None:
    file, link = tmp_path / "access.json", [{"Name": "team"}]
    access: dict[str, Any] = {
        "Policies": [{"Name": "team", "Rules": 'key "a" { policy = "read" }'}],
        "Roles": [{"Name": "team", "Policies": link}],
        "Tokens": [
            {"SecretID": str(uuid.uuid4()), "Policies": link},
            {"Description": "generated", "Roles": link},
        ],
        "AuthMethods": [{"Name": "jwt", "Type": "jwt", "Config": CONFIG}],
        "BindingRules": [{"AuthMethod": "jwt", "BindType": "role", "BindName": "team"}],
    }

    def apply() -> list[str]:
        """Return the kinds of the objects that were written."""
        file.write_text(json.dumps(access))
        with SyncKvnodeClient(empty_url, token=MANAGEMENT) as client:
            kinds: Any = ("policy", "role", "token", "auth-method", "binding-rule")
            before = [client.acl_list(kind) for kind in kinds]
            done = run(empty_url, MANAGEMENT, "acl", "apply", "--owner=me", str(file))
            assert done.exit_code == 0, done.output
            return [k for k, old in zip(kinds, before, strict=True) if client.acl_list(k) != old]

    assert len(apply()) == 5
    assert apply() == []
    access["Policies"][0]["Rules"] = 'key "b" { policy = "read" }'
    access["Tokens"][0]["Policies"] = []
    assert apply() == ["policy", "token"]
    access["Roles"].insert(0, {"Name": "team"})  # the last one counts
    apply()
    with SyncKvnodeClient(empty_url, token=MANAGEMENT) as client:
        assert client.acl_list("role")[0]["Policies"]


@pytest.mark.integration
def test_failed_creation_is_named_and_its_neighbors_secrets_are_printed(
    empty_url: str, tmp_path: Path
) -> None:
    file = tmp_path / "access.json"
    tokens: list[Any] = [{"Description": f"t{number}"} for number in range(CONCURRENCY + 1)]
    tokens[1]["Policies"] = [{"Name": "missing"}]
    file.write_text(json.dumps({"Tokens": tokens}))
    done = run(empty_url, MANAGEMENT, "acl", "apply", str(file))
    assert done.exit_code != 0
    assert re.search("token t1: .*missing", done.stderr)
    printed = dict(re.findall(r"SecretID of (\w+): (\S+)", done.stdout))
    assert list(printed) == [f"t{number}" for number in range(CONCURRENCY) if number != 1]
    with SyncKvnodeClient(empty_url, token=MANAGEMENT) as client:
        stored = [each for each in client.acl_list("token") if "managed by" in each["Description"]]
    assert {each["SecretID"] for each in stored} == set(printed.values())
