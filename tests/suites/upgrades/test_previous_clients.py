"""The previous release's command line and Python client work against current servers with ACLs."""

import asyncio
import json
import subprocess
import sys
from pathlib import Path
from typing import Final

import pytest

from tests.support import released
from tests.support.http.endpoint import MANAGEMENT
from tests.support.processes import Node, running_cluster

pytestmark = pytest.mark.integration

ACCESSOR: Final = "a0000000-0000-4000-8000-000000000001"
SECRET: Final = "5ec00000-0000-4000-8000-000000000001"
RULES: Final = """
key_prefix "" { policy = "write" }
session_prefix "" { policy = "write" }
service_prefix "" { policy = "write" }
node_prefix "" { policy = "read" }
"""
AS_SHOP: Final = f"--token={SECRET}"

COMMANDS: Final = {
    "acl policy create --name shop --rules @shop.hcl": "key_prefix",
    "acl role create --name team --policy-name shop": "shop",
    f"acl token create --accessor {ACCESSOR} --secret {SECRET} --role-name team": SECRET,
    f"acl token read --accessor-id {ACCESSOR}": SECRET,
    f"kv put {AS_SHOP} app/db postgres": "",
    f"kv put {AS_SHOP} app/db mysql": "",
    "kv put --ttl 1h app/lease me": "",
    "kv get app/db": "mysql",
    "kv get --recurse app/": "lease = me",
    "kv purge app/db": "purged 1",
    "kv cp app/db app/copy": "",
    "kv mv app/copy app/moved": "",
    "kv export app/": "app/moved",
    "kv grep mysql app/": "app/db",
    "kv import --prefix shop/ --prune --out shop.plan workers=4": "+ shop/workers",
    "kv apply shop.plan": "",
    "kv get shop/workers": "4",
    "kv delete --recurse --yes shop/": "kvnode kv undo",
    f"lock {AS_SHOP} deploy echo mine": "mine",
    f"services register {AS_SHOP} --name web --address 192.0.2.1 --port 80": "",
    "quota set app/ --keys 100": "",
    f"limit set {ACCESSOR} --rate 1000": "",
    "snapshot save backup.snap": "",
    "snapshot restore backup.snap": "",
    f"kv put {AS_SHOP} app/db sqlite": "",
    "status": "Healthy",
}
"""The everyday commands in the order in which they run, each with a text that it prints."""
LISTINGS: Final = {
    "acl token list": ACCESSOR,
    "acl policy list": "shop",
    "acl role list": "team",
    "acl templated-policy list": "builtin/dns",
    "acl auth-method list": "",
    "acl binding-rule list": "",
    "catalog nodes": "kvnode-0",
    "catalog services": "web",
    "changes": "shop",
    "kv history app/db": "sqlite",
    "kv list app/": "app/lease",
    "kv log app/": "app/db",
    "limit list": "1000",
    "members": "kvnode-0",
    "operator raft list-peers": "kvnode-0",
    "operator upgrade status": "kvnode-0",
    "quota list": "app/",
    "session list": "",
    "usage": "",
}
"""These run afterwards, in both formats."""
EXPECTED: Final = (
    COMMANDS | LISTINGS | {f"{line} --output json": LISTINGS[line] for line in LISTINGS}
)
SECRETS: Final = {line: {SECRET} for line, text in COMMANDS.items() if text == SECRET}
"""The secrets that the commands print against a server of their own release."""

_RUN_EACH: Final = """
import gc, importlib, json, os, pkgutil, signal, sys, tempfile
import kvnode.cli.app, kvnode.cli.commands, kvnode.client.sync
from kvnode.cli.main import main
for module in pkgutil.iter_modules(kvnode.cli.commands.__path__, "kvnode.cli.commands."):
    importlib.import_module(module.name)
gc.freeze()
results = {}
for line in json.loads(sys.argv[1]):
    with tempfile.TemporaryFile("w+") as output:
        if not (child := os.fork()):
            signal.alarm(60)
            os.dup2(output.fileno(), 1)
            os.dup2(output.fileno(), 2)
            main(line.split())
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        output.seek(0)
        results[line] = code, output.read()
print(json.dumps(results))
"""
"""Forks for each command, which saves the imports."""

_APPLICATION: Final = """
import asyncio, sys
from kvnode.client import KvnodeClient, Source, SyncKvnodeClient
from kvnode.errors import PermissionDenied, TransactionFailed
from kvnode.replicated import Replicated

def raises(error, call):
    try:
        call()
    except error:
        return True

url, token = sys.argv[1:]
with SyncKvnodeClient(url, token=token) as kv:
    kv.put("app/db", "postgres")
    pair = kv.get("app/db")
    assert kv.put("app/db", "mysql", cas=pair.modify_index)
    assert not kv.put("app/db", "sqlite", cas=pair.modify_index)
    assert kv.get("missing") is None
    with kv.lock("deploy", wait_s=60) as lock:
        kv.transaction().check_session(lock.key, lock.session_id).put("app/version", "2").commit()
    assert raises(TransactionFailed, kv.transaction().put("app/db", "1", cas=0).commit)
    assert raises(PermissionDenied, lambda: kv.request("GET", "/v1/acl/tokens"))
    kv.apply(kv.plan(kv.source("app/"), "old/", prune=True))
    kv.delete_tree("old/")
    kv.apply(kv.plan_undo(kv.log("old/").writes[0].index))
    assert kv.get("old/db").text == "mysql"
    with kv.live_config("app/") as config:
        assert dict(config) == {"db": "mysql", "version": "2"}
    for change in kv.changes("app/db", initial=True):
        if change.new.text == "later":
            break
        kv.put("app/db", "later")
    with kv.service("web", address="192.0.2.1", port=80, ttl="60s"):
        assert [(each.address, each.port) for each in kv.instances("web")] == [("192.0.2.1", 80)]
    assert not kv.instances("web")

async def count():
    async with KvnodeClient(url, token=token) as kv:
        visits = Replicated(kv, "visits", 0)
        await visits.change(lambda count: count + 1)
        assert await visits.get() == 1

asyncio.run(count())
"""


async def run_released(node: Node, script: str, *arguments: str) -> str:
    """Run a script with the previous release in a node's directory, and return its output."""
    access = {"KVNODE_HTTP_ADDR": node.url, "KVNODE_HTTP_TOKEN": MANAGEMENT}
    done = await asyncio.to_thread(
        subprocess.run, [sys.executable, "-c", script, *arguments], env=released.ambient() | access,
        cwd=node.directory, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize("server", ["current", pytest.param("own", marks=pytest.mark.soak)])
async def test_commands_work_and_print_no_further_secret(server: str, tmp_path: Path) -> None:
    """An old command may print every field of a response, including one that its own server left out."""
    environment = released.environment() if server == "own" else {}
    async with running_cluster(tmp_path, 1, environment=environment, acls=True) as cluster:
        await cluster.ready()
        (node,) = cluster.nodes
        (node.directory / "shop.hcl").write_text(RULES)
        results = json.loads(await run_released(node, _RUN_EACH, json.dumps([*EXPECTED])))
    failed = [
        f"{line}: exit code {code}\n{output}"
        for line, (code, output) in results.items()
        if code or EXPECTED[line] not in output
    ]
    assert not failed, "\n".join(failed)
    printed = {
        line: secrets
        for line, (_, output) in results.items()
        if (secrets := {secret for secret in (MANAGEMENT, SECRET) if secret in output})
    }
    assert printed == SECRETS


async def test_python_client_works(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, 1, acls=True) as cluster:
        await cluster.ready()
        (node,) = cluster.nodes
        await node.request_json("PUT", "/v1/acl/policy", {"Name": "shop", "Rules": RULES})
        token = await node.request_json("PUT", "/v1/acl/token", {"Policies": [{"Name": "shop"}]})
        await run_released(node, _APPLICATION, node.url, token["SecretID"])
