"""``kvnode kubernetes``: commands for the Jobs of a Helm chart."""

import asyncio
import json
from pathlib import Path
from typing import Annotated, Any

import typer

from kvnode.cli.connection import ClusterAccess, CommandTimeout, ReadmitAfter
from kvnode.cli.output import Output, OutputOption, emit_json, fail, finish, print_message
from kvnode.client import KvnodeClient
from kvnode.server.config import SETTINGS, Config
from kvnode.server.replication.kubernetes import ApiServer
from kvnode.server.replication.kubernetes.jobs import delete_with_job
from kvnode.server.replication.kubernetes.past import Past, read_past

app = typer.Typer(
    help="Commands that the Helm chart's Jobs run inside a pod.", no_args_is_help=True
)

_Api = Annotated[
    str,
    typer.Option(
        "--kubernetes-api", help="URL of the API server. Default: the in-cluster address."
    ),
]
_Credentials = Annotated[
    str,
    typer.Option(
        "--kubernetes-credentials", help="Directory with the service account's credentials."
    ),
]
_Namespace = Annotated[
    str,
    typer.Option("--kubernetes-namespace", help="Namespace. Default: that of the service account."),
]
_ACCOUNT = SETTINGS["kubernetes_credentials"].default


@app.callback()
def _group() -> None:
    """Without a callback the loader would drop commands from the help of this group."""


@app.command("ensure-secrets")
def ensure_secrets(
    tls_secret: Annotated[
        str, typer.Option("--tls-secret", help="Name of the Secret for the pods' certificate.")
    ] = "",
    tls_name: Annotated[
        list[str] | None,
        typer.Option("--tls-name", help="DNS name or IP address for the certificate; repeatable."),
    ] = None,
    tls_days: Annotated[
        int,
        typer.Option("--tls-days", min=1, max=3650, help="Validity of the certificate in days."),
    ] = 90,
    peer_secret: Annotated[
        str, typer.Option("--peer-secret", help="Name of the Secret for the peer secret.")
    ] = "",
    peer_secret_key: Annotated[
        str, typer.Option("--peer-secret-key", help="Key of the peer secret in that Secret.")
    ] = "secret",
    statefulset: Annotated[
        str,
        typer.Option(
            "--statefulset",
            help="If this StatefulSet has pods without a peer secret, a new secret still accepts them.",
        ),
    ] = "",
    token_secret: Annotated[
        str, typer.Option("--token-secret", help="Name of the Secret for ACL tokens.")
    ] = "",
    token_key: Annotated[
        list[str] | None,
        typer.Option("--token-key", help="Key of a token in that Secret; repeatable."),
    ] = None,
    revoked_secret: Annotated[
        str,
        typer.Option(
            "--revoked-secret",
            envvar="KVNODE_REVOKED_SECRET",
            help="Replace the tokens in this Secret, if it exists, so that they never become valid again.",
        ),
    ] = "",
    acl_policy: Annotated[
        str,
        typer.Option(
            "--acl-policy",
            envvar="KVNODE_ACL_POLICY",
            metavar="SECRET/POLICY",
            help="Record the release's next default policy, or off, in the Secret of its tokens.",
        ),
    ] = "",
    lockout_error: Annotated[
        str,
        typer.Option(
            "--lockout-error",
            help="Exit with 3 and this message if that policy may lock out existing clients.",
        ),
    ] = "",
    claim: Annotated[
        str,
        typer.Option(
            "--claim",
            envvar="KVNODE_CLAIM",
            help="Claim of the first pod. If it was retained, the release counts as an existing one.",
        ),
    ] = "",
    temporary_binding: Annotated[
        str,
        typer.Option(
            "--temporary-binding",
            envvar="KVNODE_TEMPORARY_BINDING",
            metavar="ROLEBINDING/JOB/UID",
            help="Have Kubernetes delete this RoleBinding together with this Job.",
        ),
    ] = "",
    api: _Api = "",
    folder: _Credentials = _ACCOUNT,
    namespace: _Namespace = "",
    output: OutputOption = Output.text,
) -> None:
    """Create missing Secrets, and renew the certificate if it is about to expire.

    The command is idempotent: existing Secrets are kept. The CA's key is stored in a separate Secret
    with the suffix -ca, which no pod mounts.

    Examples: kvnode kubernetes ensure-secrets --peer-secret kv-peers ·
    kvnode kubernetes ensure-secrets --tls-secret kv-tls --tls-name localhost --tls-name '*.kv.default.svc'
    """
    # Imported here, because cryptography is slow to load.
    from kvnode.server.replication.kubernetes.acl_gate import admit_acls
    from kvnode.server.replication.kubernetes.secrets import CertificateRequest, Secrets

    config = Config(
        kubernetes_api=api,
        kubernetes_namespace=namespace,
        kubernetes_credentials=folder,
        kubernetes_statefulset=statefulset,
    )
    if not (tls_secret or peer_secret or token_secret):
        fail("specify --tls-secret, --peer-secret or --token-secret", code=2)
    if token_secret and not token_key:
        fail("--token-secret requires --token-key", code=2)
    if (acl_policy or lockout_error) and not (statefulset and acl_policy.count("/") == 1):
        fail("--acl-policy must be SECRET/POLICY, and requires --statefulset", code=2)
    if temporary_binding:
        if temporary_binding.count("/") != 2:
            fail("--temporary-binding must be ROLEBINDING/JOB/UID", code=2)
        asyncio.run(delete_with_job(ApiServer(config), *temporary_binding.split("/")))
    request = CertificateRequest(tls_secret, f"{tls_secret}-ca", tls_name or (), tls_days)
    past = asyncio.run(read_past(ApiServer(config), claim)) if statefulset else Past()
    secrets = Secrets(ApiServer(config))
    done: list[str] = []

    def report(result: str) -> None:
        done.append(result)
        print_message(result)  # immediately, because a later step may fail

    is_admitted = True
    with asyncio.Runner() as runner:
        if acl_policy:
            name, policy = acl_policy.split("/")
            is_admitted = runner.run(admit_acls(secrets, name, past, policy, lockout_error))
        # After a rejection, a pod that kubectl has replaced needs its Secrets to print the error.
        if peer_secret:
            # Without the claim, a release on retained volumes would look new.
            step = secrets.ensure_peer_secret(
                peer_secret, peer_secret_key, past, may_update=bool(claim)
            )
            report(runner.run(step))
        if token_secret:
            report(runner.run(secrets.ensure_tokens(token_secret, token_key or [])))
        if revoked_secret and is_admitted:
            report(runner.run(secrets.replace_tokens(revoked_secret)))
        if tls_secret:
            report(runner.run(secrets.ensure_certificate(request)))
    if not is_admitted:
        fail(lockout_error, code=3)
    if output is Output.json:
        emit_json({"success": True, "done": done})


@app.command("require-peer-secret")
def require_peer_secret_command(
    cluster: ClusterAccess,
    peer_secret: Annotated[
        str, typer.Option("--peer-secret", help="Name of the Secret with the peer secret.")
    ],
    peer_secret_key: Annotated[
        str, typer.Option("--peer-secret-key", help="Key of the peer secret in that Secret.")
    ] = "secret",
    api: _Api = "",
    folder: _Credentials = _ACCOUNT,
    namespace: _Namespace = "",
    timeout: CommandTimeout = 300.0,
    output: OutputOption = Output.text,
) -> None:
    """Remove the line allow-none from a peer secret, if that is safe.

    It is safe once the upgrade is finalized and every member presents the secret. Otherwise the command
    prints what it is waiting for, and exits with 0.

    Example: kvnode kubernetes require-peer-secret --peer-secret kv-kvnode-peer-secret
    """
    from kvnode.server.replication.kubernetes.peer_secret import require_peer_secret
    from kvnode.server.replication.kubernetes.secrets import Secrets

    config = Config(
        kubernetes_api=api, kubernetes_namespace=namespace, kubernetes_credentials=folder
    )

    async def require(kv: KvnodeClient) -> str:
        async def get(path: str) -> Any:
            return json.loads((await kv.requester.request("GET", path, safe=True)).body)

        secrets = Secrets(ApiServer(config))
        return await require_peer_secret(secrets, peer_secret, peer_secret_key, get, timeout)

    outcome = cluster.call(require)
    finish(output, outcome, outcome=outcome)


@app.command("apply-application-policy")
def apply_application_policy(
    cluster: ClusterAccess,
    policy: Annotated[str, typer.Option("--policy", help="Name of the policy.")],
    file: Annotated[
        Path | None,
        typer.Option(
            "--file",
            help="JSON file with Rules, which may be null, and DefaultRules for a new policy.",
        ),
    ] = None,
    rollback: Annotated[
        bool, typer.Option("--rollback", help="Return to the saved rules, even if they allow more.")
    ] = False,
    output: OutputOption = Output.text,
) -> None:
    """Set the rules of the token for applications, and save the former ones.

    Without Rules, the policy loses the access that the saved rules lack, and gains none.
    """
    from kvnode.cli.acl.application_policy import OWNER, ChartRules, wanted_policies
    from kvnode.cli.acl.file import AclFile
    from kvnode.cli.acl.reconciler import Reconciler

    chart = ChartRules()
    if file:
        try:
            document = json.loads(file.read_bytes())
            chart = ChartRules(document["Rules"], document["DefaultRules"])
        except (OSError, ValueError, LookupError, TypeError) as error:
            fail(f"{file}: cannot read Rules and DefaultRules: {error}", code=2)

    done: list[str] = []

    async def apply(kv: KvnodeClient) -> None:
        if policies := await wanted_policies(kv, policy, chart, is_rollback=rollback):
            wanted = AclFile({"Policies": policies}, {})
            async for change in Reconciler(cluster, kv, OWNER, force=True).apply(
                wanted, prune=True, dry_run=False
            ):
                done.append(change.describe())
                print_message(done[-1])

    cluster.call(apply)
    if output is Output.json:
        emit_json({"success": True, "done": done})


@app.command("scale-down")
def scale_down_command(
    cluster: ClusterAccess,
    statefulset: Annotated[str, typer.Option("--statefulset", help="Name of the StatefulSet.")],
    to: Annotated[int, typer.Option("--to", min=1, help="Number of pods after the scale-down.")],
    readmit_after: ReadmitAfter = 300.0,
    api: _Api = "",
    folder: _Credentials = _ACCOUNT,
    namespace: _Namespace = "",
    timeout: CommandTimeout = 120.0,
    output: OutputOption = Output.text,
) -> None:
    """Remove the surplus members before a StatefulSet is scaled down.

    The current size comes from the API server. If the StatefulSet does not exist or is not shrinking,
    the command does nothing and does not contact the cluster. Otherwise it works like kvnode operator
    scale.

    Example: kvnode kubernetes scale-down --statefulset kv-kvnode --to 3
    """
    from kvnode.cli.commands.scale import scale_down

    config = Config(
        kubernetes_api=api,
        kubernetes_namespace=namespace,
        kubernetes_credentials=folder,
        kubernetes_statefulset=statefulset,
    )
    now = asyncio.run(ApiServer(config).find_scale())
    removed: list[str] = []
    if now is None:
        shown = f"nothing to do: there is no StatefulSet {statefulset} yet"
    elif now.replicas <= to:
        shown = f"nothing to do: {statefulset} has {now.replicas} pods"
    else:
        removed = cluster.call(
            lambda kv: scale_down(kv, to, statefulset, now.first_ordinal, readmit_after, timeout)
        )
        shown = f"{len(removed)} members removed" if removed else "nothing to do"
    finish(output, shown, removed=removed)
