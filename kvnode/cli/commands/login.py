"""``kvnode login`` and ``kvnode logout``: obtain and revoke a token with an auth method."""

from __future__ import annotations

import os
import tempfile
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Final

import typer

from kvnode.cli.connection import Cluster
from kvnode.cli.inputs import file_bytes, key_values, path
from kvnode.cli.output import Output, OutputOption, emit_json, fail
from kvnode.errors import PermissionDenied
from kvnode.text.decoding import decode_text, trim

_POD_TOKEN: Final = "/var/run/secrets/kubernetes.io/serviceaccount/token"  # a path


def login(
    cluster: Cluster,
    method: Annotated[str, typer.Option(metavar="NAME", help="Name of the auth method.")],
    token_sink_file: Annotated[
        Path, typer.Option(help="File to write the secret to.", dir_okay=False, callback=path)
    ],
    bearer_token_file: Annotated[
        str, typer.Option(help="File with the JWT. Default: the pod's service account token.")
    ] = "",
    meta: Annotated[
        list[str] | None,
        typer.Option(metavar="KEY=VALUE", help="Metadata for the token's description; repeatable."),
    ] = None,
    kind: Annotated[str, typer.Option("--type", hidden=True)] = "",
    output: OutputOption = Output.text,
) -> None:
    """Exchange a JWT for an ACL token, and write its secret to a file that only you can read.

    Examples: kvnode login --method pods --bearer-token-file jwt --token-sink-file token
    """
    if kind not in ("", "jwt", "kubernetes"):
        fail("--type must be jwt or kubernetes", code=2)
    metadata, source = key_values("--meta", meta), bearer_token_file or _POD_TOKEN
    try:
        bearer = trim(decode_text(file_bytes(source)))
    except (OSError, ValueError) as error:
        fail(f"--bearer-token-file {source}: {getattr(error, 'strerror', None) or error}", code=2)
    # The file is created first, so that an unwritable directory does not leave a token behind.
    try:
        descriptor, temporary = tempfile.mkstemp(dir=token_sink_file.parent, prefix=".token-")
    except OSError as error:
        fail(f"--token-sink-file {token_sink_file}: {error.strerror}")
    try:
        with os.fdopen(descriptor, "w") as file:
            anonymous = replace(cluster, token="", auth_method="")  # an old token may have expired
            token = anonymous.call(lambda kv: kv.login(method, bearer, meta=metadata))
            file.write(token["SecretID"])
        Path(temporary).replace(token_sink_file)
    finally:
        Path(temporary).unlink(missing_ok=True)
    if output is Output.json:
        emit_json({name: value for name, value in token.items() if name != "SecretID"})


def logout(cluster: Cluster, output: OutputOption = Output.text) -> None:
    """Revoke the token of this command. It must be from a login.

    Examples: kvnode logout --token-file token
    """
    if not cluster.token:
        fail("there is no token to revoke; pass --token-file or set KVNODE_HTTP_TOKEN", code=2)
    try:
        cluster.call(lambda kv: kv.logout())
    except PermissionDenied as error:
        if str(error) != "Permission denied":
            raise
        fail("this token is not from a login; revoke it with kvnode acl token delete", code=2)
    if output is Output.json:
        emit_json({"success": True})
