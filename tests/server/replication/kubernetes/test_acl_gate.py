"""Default ACLs stop at a release whose clients have had no need for a token, and at no other."""

import asyncio
import os
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from kvnode.server.config import Config
from kvnode.server.config.loading import load
from kvnode.server.replication.kubernetes import ApiServer
from kvnode.server.replication.kubernetes.acl_gate import ERROR_KEY, admit_acls
from kvnode.server.replication.kubernetes.past import read_past
from kvnode.server.replication.kubernetes.secrets import Secrets
from tests.support.deployment import api_server
from tests.support.waiting import HANG_S

RIGHTS = [
    *((verb, "secrets", "") for verb in ("create", "get", "patch")),
    ("get", "statefulsets", "kv"), ("list", "controllerrevisions", ""), ("get", "persistentvolumeclaims", ""),
    ("get", "pods", "kv-0"),
]  # fmt: skip
NOW, JUST_BEFORE, LAST_YEAR = "2026-01-01T12:00:00Z", "2026-01-01T11:59:58Z", "2025-01-01T12:00:00Z"


class Release(NamedTuple):
    """The objects that the Job finds."""

    revisions: tuple[str, ...] = ()
    """The policy of each revision. The last is the StatefulSet's template."""
    current: int = 0
    ready: int = 0
    claim: str = ""
    """The creation time of the first pod's claim."""
    record: str | None = None
    """The policy of an earlier Job. It is empty for a Secret of 0.9.0."""
    orphan: str = ""
    """The policy of a pod that runs without a StatefulSet."""


STOPPED = {
    "a hook before open pods": Release(("off",), ready=3, claim=NOW),
    "a hook before open pods that are down": Release(("off",)),
    "a hook after a rollback to open pods": Release(("deny", "off"), 1, 3, record="deny"),
    "a hook before pods that only warn": Release(("warn",), ready=3, record="warn"),
    "kubectl over open pods": Release(("off", "deny"), ready=2),
    "kubectl over the only open pod": Release(("off", "deny")),
    "kubectl over an open release without pods": Release(("off", "deny"), current=1),
    "a hook before retained volumes": Release(claim=LAST_YEAR),
    "kubectl over retained volumes": Release(("deny",), claim=LAST_YEAR),
    "retained volumes beside a Secret of 0.9.0": Release(claim=LAST_YEAR, record=""),
    "kubectl over the only open pod, beside that Secret": Release(("off", "deny"), record=""),
    "open pods without their StatefulSet": Release(claim=LAST_YEAR, record="deny", orphan="off"),
    "retained volumes whose ACLs were disabled": Release(claim=LAST_YEAR, record="off"),
}
ADMITTED = {
    "a hook of a new release": Release(),
    "kubectl with a new release": Release(("deny",), claim=NOW),
    "kubectl with a new shared claim": Release(("deny",), claim=JUST_BEFORE),
    "kubectl with the corrected image of a new release": Release(("deny", "deny"), claim=NOW),
    "pods of 0.9.0 with ACLs": Release(("deny",), ready=3, record=""),
    "a rollback to ACLs": Release(("off", "deny"), 1, 3, record="off"),
    "stopped pods that were open long ago": Release(("off", "deny"), 1, record="deny"),
    "retained volumes with ACLs": Release(claim=LAST_YEAR, record="deny"),
    "the Secret of an open release whose volumes are gone": Release(record="off"),
}


@pytest.fixture
async def server(tmp_path: Path) -> AsyncIterator[api_server.ApiServer]:
    async with api_server.ApiServer(tmp_path) as server:
        yield server


def template(policy: str) -> dict[str, Any]:
    flags = [] if policy == "off" else ["--acl-enabled", f"--acl-default-policy={policy}"]
    volumes = [] if policy == "off" else [{"secret": {"secretName": "kv-peers"}}]
    return {"spec": {"containers": [{"name": "kvnode", "args": flags}], "volumes": volumes}}


async def arrange(server: api_server.ApiServer, release: Release) -> ApiServer:
    """Create the release's objects, and return the Job's client."""
    for number, policy in enumerate(release.revisions):
        server.objects["controllerrevisions", f"kv-{number}"] = {
            "metadata": {"name": f"kv-{number}"}, "data": {"spec": {"template": template(policy)}},
        }  # fmt: skip
    if release.revisions:
        server.statefulset("kv", 3, template=template(release.revisions[-1]))
        statefulset = server.objects["statefulsets", "kv"]
        statefulset["metadata"]["creationTimestamp"] = NOW
        statefulset["status"] = {
            "currentRevision": f"kv-{release.current}",
            "readyReplicas": release.ready,
        }
    if release.claim:
        server.objects["persistentvolumeclaims", "data"] = {
            "metadata": {"creationTimestamp": release.claim}, "spec": {"volumeName": "volume"},
        }  # fmt: skip
    if release.orphan:
        server.objects["pods", "kv-0"] = {"metadata": {}, **template(release.orphan)}
    folder = str(server.account("job", *RIGHTS))
    api = ApiServer(
        Config(
            kubernetes_api=server.url, kubernetes_credentials=folder, kubernetes_statefulset="kv"
        )
    )
    if release.record is not None:
        await Secrets(api).ensure_tokens("kv-acl", ["management"])
    if release.record:
        await admit_acls(Secrets(api), "kv-acl", await read_past(api), release.record, "")
    return api


async def admits(api: ApiServer, policy: str = "deny", error: str = "choose") -> bool:
    return await admit_acls(Secrets(api), "kv-acl", await read_past(api, "data"), policy, error)


@pytest.mark.parametrize("case", STOPPED)
async def test_default_acls_are_stopped_until_they_are_chosen(
    server: api_server.ApiServer, case: str
) -> None:
    api = await arrange(server, STOPPED[case])
    for _ in range(
        2
    ):  # the Secret of the first attempt must not count as that of a release with ACLs
        assert not await admits(api)
        assert server.secret("kv-acl")[ERROR_KEY] == b"choose"
    assert await admits(api, error="")
    assert server.secret("kv-acl")[ERROR_KEY] == b""


@pytest.mark.parametrize("case", ADMITTED)
async def test_default_acls_that_lock_nobody_out_are_admitted(
    server: api_server.ApiServer, case: str
) -> None:
    assert await admits(await arrange(server, ADMITTED[case]))
    assert server.secret("kv-acl")[ERROR_KEY] == b""


async def test_claim_without_a_volume_has_no_clients(server: api_server.ApiServer) -> None:
    api = await arrange(server, Release(claim=LAST_YEAR))
    server.objects["persistentvolumeclaims", "data"]["spec"] = {}
    assert await admits(api)


async def test_weaker_policy_needs_no_choice(server: api_server.ApiServer) -> None:
    assert await admits(await arrange(server, Release(("deny",), ready=3)), "warn")


async def test_open_release_gets_no_secret_for_tokens(server: api_server.ApiServer) -> None:
    assert await admits(await arrange(server, Release()), "off", "")
    assert ("secrets", "kv-acl") not in server.objects


async def test_revoked_token_is_replaced_but_not_created(server: api_server.ApiServer) -> None:
    secrets = Secrets(await arrange(server, Release()))
    assert "absent" in await secrets.replace_tokens("kv-app")
    assert ("secrets", "kv-app") not in server.objects
    await secrets.ensure_tokens("kv-app", ["token"])
    revoked = server.secret("kv-app")["token"]
    await secrets.replace_tokens("kv-app")
    assert server.secret("kv-app")["token"] not in (b"", revoked)


async def run_job(server: api_server.ApiServer) -> subprocess.CompletedProcess[str]:
    command = [
        sys.executable, "-m", "kvnode", "kubernetes", "ensure-secrets", "--statefulset=kv", "--claim=data",
        "--peer-secret=kv-peers", "--token-secret=kv-acl", "--token-key=management",
        "--acl-policy=kv-acl/deny", "--lockout-error=choose one",
        f"--kubernetes-api={server.url}", f"--kubernetes-credentials={server.folder / 'job'}",
    ]  # fmt: skip
    return await asyncio.to_thread(
        subprocess.run, command, capture_output=True, text=True, check=False
    )


@pytest.mark.integration
async def test_job_and_replaced_pod_fail_with_the_same_message(
    server: api_server.ApiServer,
) -> None:
    await arrange(server, STOPPED["kubectl over the only open pod"])
    done = await run_job(server)
    assert (done.returncode, done.stderr.splitlines()[-1]) == (3, "kvnode: choose one")
    secret = server.secret("kv-acl")
    assert secret["management"], "the pod cannot start, and print the message, without it"
    assert server.secret("kv-peers")["secret"].startswith(b"allow-none\n")
    agent = [sys.executable, "-m", "kvnode", "agent", "--dev", "--http-port=0", "--peer-port=0"]
    variables = {**os.environ, "KVNODE_STARTUP_ERROR": secret[ERROR_KEY].decode()}
    pod = await asyncio.to_thread(
        subprocess.run, agent, env=variables, capture_output=True, text=True, timeout=HANG_S
    )
    assert (pod.returncode, pod.stderr) == (2, "kvnode: choose one\n")
    assert not load(["--dev"], {"KVNODE_STARTUP_ERROR": ""}).config.startup_error


@pytest.mark.integration
@pytest.mark.parametrize(
    ("release", "expected"),
    [
        (Release(), b"0123456789abcdef"),
        (Release(("deny",), ready=3), b"allow-none\n0123456789abcdef"),
        (Release(claim=LAST_YEAR, record="deny"), b"allow-none\n0123456789abcdef"),
    ],
)
async def test_only_a_new_release_drops_a_leftover_allow_none(
    server: api_server.ApiServer, release: Release, expected: bytes
) -> None:
    api = await arrange(server, release)
    await Secrets(api).store("kv-peers", {"secret": b"allow-none\n0123456789abcdef"})
    assert (await run_job(server)).returncode == 0
    assert server.secret("kv-peers")["secret"] == expected


@pytest.mark.parametrize(
    ("release", "is_left_over", "is_optional"),
    [
        (Release(("off",), ready=3), True, True),
        (Release(claim=LAST_YEAR, orphan="off"), False, True),
        (Release(claim=LAST_YEAR, orphan="deny"), True, False),
        (Release(claim=LAST_YEAR), False, False),
        (Release(("deny",), ready=3), False, False),  # the Secret was deleted to rotate it
        (Release(("off", "deny"), 1, 3), True, False),
    ],
)
async def test_peer_secret_is_optional_only_for_pods_without_it(
    server: api_server.ApiServer, release: Release, is_left_over: bool, is_optional: bool
) -> None:
    api = await arrange(server, release)
    if is_left_over:
        await Secrets(api).ensure_peer_secret("kv-peers", "secret")
    past = await read_past(api, "data")
    await Secrets(api).ensure_peer_secret("kv-peers", "secret", past, may_update=True)
    assert server.secret("kv-peers")["secret"].startswith(b"allow-none") is is_optional
