"""``kvnode kubernetes``: commands for the Jobs of a Helm chart."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Annotated

import typer

from kvnode.cli.connection import Cluster, WholeTimeout
from kvnode.cli.durations import duration_option
from kvnode.cli.output import Output, OutputOption, emit_json, fail, finish, say
from kvnode.config import SETTINGS, Config
from kvnode.kubernetes import ApiServer

if TYPE_CHECKING:
    from kvnode.kubernetes.secrets import CertificateRequest, Secrets

app = typer.Typer(help="For Jobs of the Helm chart, inside a pod.", no_args_is_help=True)

_Api = Annotated[str, typer.Option("--kubernetes-api", help="API server; empty: the pod's.")]
_Credentials = Annotated[
    str, typer.Option("--kubernetes-credentials", help="Folder of the service account.")
]
_Namespace = Annotated[
    str, typer.Option("--kubernetes-namespace", help="Empty: the service account's.")
]
_ACCOUNT = SETTINGS["kubernetes_credentials"].default


@app.callback()
def _group() -> None:
    """Without a callback the loader would drop commands from the help of this group."""


@app.command("ensure-secrets")
def ensure_secrets(
    tls_secret: Annotated[
        str, typer.Option("--tls-secret", help="Secret for the pods' certificate; empty: none.")
    ] = "",
    tls_name: Annotated[
        list[str] | None,
        typer.Option("--tls-name", help="DNS name or address it is for. Again for each."),
    ] = None,
    tls_days: Annotated[
        int, typer.Option("--tls-days", min=1, max=3650, help="For how many days it is good.")
    ] = 90,
    peer_secret: Annotated[
        str, typer.Option("--peer-secret", help="Secret for what peers prove; empty: none.")
    ] = "",
    peer_secret_key: Annotated[str, typer.Option("--peer-secret-key", help="Its key.")] = "secret",
    statefulset: Annotated[
        str,
        typer.Option(
            "--statefulset",
            help="If this StatefulSet exists, a new peer secret still accepts peers without a secret.",
        ),
    ] = "",
    token_secret: Annotated[
        str, typer.Option("--token-secret", help="Secret for access tokens; empty: none.")
    ] = "",
    token_key: Annotated[
        list[str] | None,
        typer.Option("--token-key", help="Key of a token in it. Again for each."),
    ] = None,
    api: _Api = "",
    folder: _Credentials = _ACCOUNT,
    namespace: _Namespace = "",
    output: OutputOption = Output.text,
) -> None:
    """Make Secrets that are not there, and a new certificate when the old one comes to its end.

    What is there is kept: running it again changes nothing. The CA's key is in a Secret of its own
    (the name with -ca at its end), which no pod mounts.

    Examples: kvnode kubernetes ensure-secrets --peer-secret kv-peers ·
    kvnode kubernetes ensure-secrets --tls-secret kv-tls --tls-name localhost --tls-name '*.kv.default.svc'
    """
    from kvnode.kubernetes.secrets import (
        CertificateRequest,
        Secrets,
    )  # cryptography is slow to load

    config = Config(
        kubernetes_api=api,
        kubernetes_namespace=namespace,
        kubernetes_credentials=folder,
        kubernetes_statefulset=statefulset,
    )
    if not (tls_secret or peer_secret or token_secret):
        fail("give --tls-secret, --peer-secret or --token-secret", code=2)
    if token_secret and not token_key:
        fail("--token-secret needs a --token-key", code=2)
    request = CertificateRequest(tls_secret, f"{tls_secret}-ca", tls_name or (), tls_days)
    is_running = bool(statefulset) and asyncio.run(ApiServer(config).find_scale()) is not None
    secrets = Secrets(ApiServer(config))
    done = asyncio.run(
        _ensure(
            secrets,
            request if tls_secret else None,
            (peer_secret, peer_secret_key),
            (token_secret, token_key or []),
            is_running=is_running,
        )
    )
    if output is Output.json:
        emit_json({"success": True, "done": done})


async def _ensure(
    secrets: Secrets,
    request: CertificateRequest | None,
    peers: tuple[str, str],
    tokens: tuple[str, list[str]],
    *,
    is_running: bool,
) -> list[str]:
    """Create the Secrets. Print each result immediately, and return all of them."""
    done: list[str] = []
    if peers[0]:
        done.append(await secrets.ensure_peer_secret(*peers, is_optional=is_running))
        say(done[-1])
    if tokens[0]:
        done.append(await secrets.ensure_tokens(*tokens))
        say(done[-1])
    if request is not None:
        done.append(await secrets.ensure_certificate(request))
        say(done[-1])
    return done


@app.command("scale-down")
def scale_down_command(
    cluster: Cluster,
    statefulset: Annotated[str, typer.Option("--statefulset", help="Its name.")],
    to: Annotated[int, typer.Option("--to", min=1, help="How many pods there will be.")],
    readmit_after: Annotated[
        float,
        duration_option("--readmit-after", most=3600, help="For so long the names stay out."),
    ] = 300.0,
    api: _Api = "",
    folder: _Credentials = _ACCOUNT,
    namespace: _Namespace = "",
    timeout: WholeTimeout = 120.0,
    output: OutputOption = Output.text,
) -> None:
    """Remove the members that go when a StatefulSet gets smaller, ahead of that.

    The API server says how large it is now. Where there is none yet, or it does not get smaller, nothing is
    done, and the cluster need not answer. Otherwise as kvnode operator scale.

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
        removed = cluster.ask(
            lambda kv: scale_down(kv, to, statefulset, now.first_ordinal, readmit_after, timeout)
        )
        shown = f"{len(removed)} members removed" if removed else "nothing to do"
    finish(output, shown, removed=removed)
