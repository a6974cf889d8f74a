"""The Node.js application of ``k8s/examples/application``, against a real node with TLS and ACLs."""

import asyncio
import os
import re
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import yaml

from tests.support.certificates import Files, ca, files
from tests.support.http.wire import Wire
from tests.support.procedures import ROOT, Page
from tests.support.processes import Node, running_cluster
from tests.support.waiting import HANG_S

__all__ = ["files"]

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(not shutil.which("node"), reason="needs Node.js"),
]
EXAMPLE = ROOT / "k8s/examples/application"


def mounted_files(root: Path) -> dict[str, Path]:
    """Return the Deployment's variables that name a mounted file, with their paths under ``root``."""
    deployment, _ = yaml.safe_load_all((EXAMPLE / "notes.yaml").read_text())
    (container,) = deployment["spec"]["template"]["spec"]["containers"]
    for mount in container["volumeMounts"]:
        (root / mount["mountPath"][1:]).mkdir(parents=True)
    values = {each["name"]: each["value"] for each in container["env"]}
    return {name: root / value[1:] for name, value in values.items() if value.startswith("/")}


async def create_token(node: Node) -> str:
    page = Page("docs/operations/kubernetes/application.md")
    (rules,) = re.findall(r"--rules '(.*)'", page.text)
    await node.request_json("PUT", "/v1/acl/policy", {"Name": "notes", "Rules": rules})
    token = await node.request_json("PUT", "/v1/acl/token", {"Policies": [{"Name": "notes"}]})
    return str(token["SecretID"])


@asynccontextmanager
async def application(node: Node, mounted: dict[str, Path]) -> AsyncIterator[Wire]:
    environment = {**os.environ, **mounted, "KVNODE_HTTP_ADDR": node.url, "PORT": "0"}
    process = await asyncio.create_subprocess_exec(
        "node", EXAMPLE / "app.mjs", env=environment, stdout=asyncio.subprocess.PIPE
    )
    wire = Wire("127.0.0.1", int((await process.stdout.readline()).split()[-1]))
    try:
        yield wire
    finally:
        await wire.close()
        process.terminate()
        await asyncio.wait_for(process.communicate(), HANG_S)
    assert process.returncode == 0


async def test_application_needs_only_its_token_and_the_ca(tmp_path: Path, files: Files) -> None:
    mounted = mounted_files(tmp_path / "pod")
    ca_file, token_file = mounted["KVNODE_CACERT"], mounted["KVNODE_HTTP_TOKEN_FILE"]
    async with running_cluster(tmp_path, 1, tls=files, acls=True) as cluster:
        await cluster.ready()
        (node,) = cluster.nodes
        token = await create_token(node)
        assert (await node.request("PUT", "/kv/other", "x", token=token)).status == 403
        token_file.write_text(f"{token}\n")
        ca_file.write_bytes(ca("first").cert)
        async with application(node, mounted) as request:
            assert (await request("GET", "/")).status == 404
            assert (await request("POST", "/", "grüße".encode())).status == 200
            assert (await request("POST", "/", b"x" * 70_000)).status == 413
            assert (await request("GET", "/")).text == "grüße"
            assert (await node.request("GET", "/kv/notes/latest")).text == "grüße"

            ca_file.write_bytes(ca("second").cert)
            assert (await request("GET", "/")).status == 502
            ca_file.write_bytes(ca("second").cert + ca("first").cert)
            assert (await request("GET", "/")).text == "grüße"
            token_file.write_text("unknown")
            assert (await request("POST", "/", b"denied")).status == 403
