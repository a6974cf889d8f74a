"""``kvnode quota``: limits on the keys under a prefix."""

import shlex
from typing import Annotated, Final

import typer

from kvnode.cli.cluster.quotas import Limits, limits_by_prefix, list_quotas, parse_size, write_quota
from kvnode.cli.connection import ClusterAccess
from kvnode.cli.keys.plans import require_force
from kvnode.cli.neighbors import Force
from kvnode.cli.output import (
    Output,
    OutputOption,
    emit_json,
    emit_table,
    fail,
    finish_effect,
    print_message,
)
from kvnode.client import KvnodeClient
from kvnode.errors import KvnodeError

app = typer.Typer(
    help="Limit the number and size of the keys under a prefix.", no_args_is_help=True
)

_Prefix = Annotated[
    str, typer.Argument(help="The prefix, such as app/. An empty one covers all keys.")
]


@app.command("set")
def set_(
    cluster: ClusterAccess,
    prefix: _Prefix,
    keys: Annotated[int | None, typer.Option(min=0, help="The maximum number of keys.")] = None,
    size: Annotated[
        str | None,
        typer.Option(
            "--bytes",
            metavar="SIZE",
            help="The maximum total length of keys and values, such as 500kB or 2GiB.",
        ),
    ] = None,
    force: Force = False,
    output: OutputOption = Output.text,
) -> None:
    """Set the quota of a prefix, replacing both of its limits. Existing keys are never deleted.

    Examples: kvnode quota set app/ --keys 10000 --bytes 50MiB
    """
    limits = {} if keys is None else {"keys": keys}
    if size is not None:
        limits["bytes"] = parse_size(size, "--bytes")
    if not limits:
        fail("a quota needs a limit: add --keys, --bytes or both", code=2)
    if prefix[-1:].isalnum() and not force and not cluster.call(lambda kv: _limits(kv, prefix)):
        # A quota also covers the folders that are created later.
        problem = f"the prefix {prefix} also selects folders such as {prefix}-prod/"
        require_force(
            [f"{problem}; write {shlex.quote(prefix + '/')} for only that folder"], dry_run=False
        )
    has_changed = cluster.call(lambda kv: _change(kv, prefix, limits))
    reason = f"{prefix!r} already has this quota"
    finish_effect(output, has_changed, f"set the quota of {prefix!r}", reason, prefix=prefix)
    cluster.call(lambda kv: _warn_if_exceeded(kv, prefix, limits))


@app.command("list")
def list_(cluster: ClusterAccess, output: OutputOption = Output.text) -> None:
    """List the quotas with their usage.

    Examples: kvnode quota list · kvnode quota list -o json
    """
    quotas = cluster.call(list_quotas)
    if output is Output.json:
        emit_json(quotas)
        return
    numbers: Final = ("Keys", "MaxKeys", "Bytes", "MaxBytes")
    emit_table(
        ("prefix", "keys", "max keys", "bytes", "max bytes"),
        [
            [one["Prefix"] or '""', *("-" if one[name] is None else one[name] for name in numbers)]
            for one in quotas
        ],
    )


@app.command("delete")
def delete(cluster: ClusterAccess, prefix: _Prefix, output: OutputOption = Output.text) -> None:
    """Remove the quota of a prefix. Its keys stay.

    Examples: kvnode quota delete app/
    """
    has_changed = cluster.call(lambda kv: _change(kv, prefix, {}))
    done, reason = f"removed the quota of {prefix!r}", f"{prefix!r} has no quota"
    finish_effect(output, has_changed, done, reason, prefix=prefix)


async def _limits(kv: KvnodeClient, prefix: str) -> Limits:
    return limits_by_prefix(await list_quotas(kv)).get(prefix.lstrip("/"), {})


async def _change(kv: KvnodeClient, prefix: str, limits: Limits) -> bool:
    """Write or delete a quota, and return whether that changed it."""
    before = await _limits(kv, prefix)
    await write_quota(kv, prefix, limits)
    return before != limits


async def _warn_if_exceeded(kv: KvnodeClient, prefix: str, limits: Limits) -> None:
    try:
        quotas = {quota["Prefix"]: quota for quota in await list_quotas(kv)}
    except KvnodeError:
        return  # the quota is set, so the command has succeeded
    quota = quotas.get(prefix.lstrip("/"))
    if quota is None:
        return
    for unit, limit in limits.items():
        used = quota["Keys"] if unit == "keys" else quota["Bytes"]
        if used > limit:
            print_message(
                f"kvnode: warning: {prefix!r} already exceeds its quota of {unit} ({used} > {limit}), "
                f"so writes that add {unit} are rejected"
            )
