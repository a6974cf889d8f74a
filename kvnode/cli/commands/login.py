"""``kvnode login`` and ``kvnode logout``: obtain and revoke a token with an auth method."""

import os
import shlex
import tempfile
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Annotated, Any, Final, cast

import typer

from kvnode.cli.acl.login_text import format_prefixes
from kvnode.cli.connection import ClusterAccess
from kvnode.cli.inputs import file_bytes, key_values, path
from kvnode.cli.output import Output, OutputOption, emit_json, fail, print_message
from kvnode.common.net.documents.acl import TokenJson
from kvnode.common.text.decoding import decode_text, trim
from kvnode.errors import PermissionDenied, Reason

_POD_TOKEN: Final = "/var/run/secrets/kubernetes.io/serviceaccount/token"  # a path


def login(
    cluster: ClusterAccess,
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
    kind: Annotated[
        str, typer.Option("--type", metavar="TYPE", help="oidc signs a person in with a browser.")
    ] = "",
    no_browser: Annotated[
        bool,
        typer.Option("--no-browser", help="With oidc: use a browser on another machine."),
    ] = False,
    oidc_callback_listen_addr: Annotated[
        str,
        typer.Option(metavar="HOST:PORT", help="With oidc: where the browser is redirected to."),
    ] = "localhost:8550",
    output: OutputOption = Output.text,
) -> None:
    """Get an ACL token for a JWT or a person, and write its secret to a file that only you can read.

    For a person, pass --type oidc. The command opens the provider's sign-in page in a browser. On a
    machine without a display, it prints the page's URL, and reads the address to which your browser was
    redirected.

    Examples: kvnode login --method pods --bearer-token-file jwt --token-sink-file token ·
    kvnode login --type oidc --method sso --token-sink-file token
    """
    if kind not in ("", "jwt", "kubernetes", "oidc"):
        fail("--type must be jwt, kubernetes or oidc", code=2)
    if kind == "oidc" and bearer_token_file:
        fail("--bearer-token-file cannot be used with --type oidc", code=2)
    if kind != "oidc" and no_browser:
        fail("--no-browser requires --type oidc", code=2)
    metadata = key_values("--meta", meta)
    anonymous = replace(cluster, token="", auth_method="")  # an old token may have expired
    get_token: Callable[[], dict[str, Any]]
    if kind == "oidc":
        from kvnode.cli.acl import browser_login  # slow to import

        address = oidc_callback_listen_addr
        get_token = partial(
            browser_login.sign_in, anonymous, method, metadata, address, no_browser=no_browser
        )
    else:
        bearer = _read_bearer(bearer_token_file)
        get_token = partial(anonymous.call, lambda kv: kv.login(method, bearer, meta=metadata))
    # The file is created first, so that an unwritable directory does not leave a token behind.
    try:
        descriptor, temporary = tempfile.mkstemp(dir=token_sink_file.parent, prefix=".token-")
    except OSError as error:
        fail(f"--token-sink-file {token_sink_file}: {error.strerror}")
    try:
        with os.fdopen(descriptor, "w") as file:
            token = cast(TokenJson, get_token())
            file.write(token["SecretID"])
        Path(temporary).replace(token_sink_file)
    except PermissionDenied as denied:  # the usual advice, to pass another token, does not apply
        raise PermissionDenied(
            f"the auth method {method} gave no token: {denied}", reason=Reason.LOGIN_DENIED
        ) from denied
    finally:
        Path(temporary).unlink(missing_ok=True)
    if output is Output.json:
        emit_json({name: value for name, value in token.items() if name != "SecretID"})
    elif "Person" in token:
        print_message(f"signed in as {token['Person']['Name']}; to use the token, run")
        if os.environ.get("KVNODE_HTTP_TOKEN"):  # it takes precedence over the file
            print_message("  unset KVNODE_HTTP_TOKEN")
        print_message(
            f"  export KVNODE_HTTP_TOKEN_FILE={shlex.quote(str(token_sink_file.absolute()))}"
        )
        if "WritablePrefixes" in token:  # a token that is denied altogether has none
            print_message(f"you may write {format_prefixes(token['WritablePrefixes'])}")


def _read_bearer(file: str) -> str:
    source = file or _POD_TOKEN
    try:
        return trim(decode_text(file_bytes(source)))
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or error
        advice = "" if file else "; to sign in as a person, pass --type oidc"
        fail(f"--bearer-token-file {source}: {reason}{advice}", code=2)


def logout(cluster: ClusterAccess, output: OutputOption = Output.text) -> None:
    """Revoke the token of this command. It must be from a login.

    Examples: kvnode logout --token-file token
    """
    if not cluster.token:
        fail("there is no token to revoke; pass --token-file or set KVNODE_HTTP_TOKEN", code=2)
    try:
        cluster.call(lambda kv: kv.logout())
    except PermissionDenied as error:
        if error.reason != Reason.NOT_FROM_LOGIN:
            raise
        fail("this token is not from a login; revoke it with kvnode acl token delete", code=2)
    if output is Output.json:
        emit_json({"success": True})
