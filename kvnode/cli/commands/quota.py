"""``kvnode quota``: limits on the keys under a prefix."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from typing import Annotated, Any, Final
from urllib.parse import quote

import typer

from kvnode.cli.connection import Cluster
from kvnode.cli.output import Output, OutputOption, emit_json, emit_table, fail, finish_effect
from kvnode.client import KvnodeClient
from kvnode.errors import BadRequest

app = typer.Typer(
    help="Limit the number and size of the keys under a prefix.", no_args_is_help=True
)

_Prefix = Annotated[
    str, typer.Argument(help="The prefix, such as app/. An empty one covers all keys.")
]
_SIZE: Final = re.compile(r"([0-9]{1,19}) ?(?:([kmgt])(i?))?b?")


@app.command("set")
def set_(
    cluster: Cluster,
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
    output: OutputOption = Output.text,
) -> None:
    """Set the quota of a prefix, replacing both of its limits. Existing keys are never deleted.

    Examples: kvnode quota set app/ --keys 10000 --bytes 50MiB
    """
    query = [] if keys is None else [("keys", str(keys))]
    if size is not None:
        query.append(("bytes", str(_parse_size(size))))
    if not query:
        fail("a quota needs a limit: add --keys, --bytes or both", code=2)
    before, after = cluster.call(lambda kv: _change(kv, "PUT", prefix, query))
    reason = f"{prefix!r} already has this quota"
    finish_effect(output, before != after, f"set the quota of {prefix!r}", reason, prefix=prefix)


@app.command("list")
def list_(cluster: Cluster, output: OutputOption = Output.text) -> None:
    """List the quotas with their usage.

    Examples: kvnode quota list · kvnode quota list -o json
    """
    quotas = cluster.call(lambda kv: _request(kv, "GET", "/quotas"))
    if output is Output.json:
        emit_json(quotas)
        return
    numbers = ("Keys", "MaxKeys", "Bytes", "MaxBytes")
    emit_table(
        ("prefix", "keys", "max keys", "bytes", "max bytes"),
        [
            [one["Prefix"] or '""', *("-" if one[name] is None else one[name] for name in numbers)]
            for one in quotas
        ],
    )


@app.command("delete")
def delete(cluster: Cluster, prefix: _Prefix, output: OutputOption = Output.text) -> None:
    """Remove the quota of a prefix. Its keys stay.

    Examples: kvnode quota delete app/
    """
    before, after = cluster.call(lambda kv: _change(kv, "DELETE", prefix))
    done, reason = f"removed the quota of {prefix!r}", f"{prefix!r} has no quota"
    finish_effect(output, before != after, done, reason, prefix=prefix)


async def _change(
    kv: KvnodeClient, method: str, prefix: str, query: Sequence[tuple[str, str]] = ()
) -> tuple[dict[str, str], dict[str, str]]:
    """Write or delete a quota. Return its limits before and afterwards, as query parameters."""
    before = {
        name: str(quota[field])
        for quota in await _request(kv, "GET", "/quotas")
        for name, field in (("keys", "MaxKeys"), ("bytes", "MaxBytes"))
        if quota["Prefix"] == prefix.lstrip("/") and quota[field] is not None
    }
    await _request(kv, method, _path(prefix), query)
    return before, dict(query)


def _parse_size(text: str) -> int:
    match = _SIZE.fullmatch(text.lower())
    if match is None:
        fail(f"--bytes: {text!r} is not a size, such as 4096, 500kB or 2GiB", code=2)
    unit: int = (1024 if match[3] else 1000) ** " kmgt".index(match[2] or " ")
    return int(match[1]) * unit


def _path(prefix: str) -> str:
    return "/quotas/" + quote(prefix.lstrip("/"), errors="surrogateescape")


async def _request(
    kv: KvnodeClient, method: str, path: str, query: Sequence[tuple[str, str]] = ()
) -> Any:
    try:
        return json.loads((await kv.requester.request(method, path, query, safe=True)).body)
    except BadRequest as error:
        fail(
            "quotas require a server with kvnode 0.4.0 or newer"
            if "HTTP 404" in str(error)
            else str(error)
        )
