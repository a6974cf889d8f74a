"""``kvnode acl auth-method``: manages auth methods."""

from __future__ import annotations

import json
from typing import Annotated

import typer

from kvnode.cli import acl_objects as objects
from kvnode.cli.acl_objects import Description, Format, FormatOption, Meta, Name, NoMerge
from kvnode.cli.acl_text import Item
from kvnode.cli.connection import Cluster
from kvnode.cli.durations import duration_option, go_duration
from kvnode.cli.inputs import argument_text
from kvnode.cli.output import fail
from kvnode.client import KvnodeClient
from kvnode.text.decoding import trim

app = typer.Typer(
    help="Manage auth methods, which verify the credentials of a login.", no_args_is_help=True
)

_Text = str | None
Config = Annotated[
    _Text,
    typer.Option("--config", metavar="JSON", help="Configuration; - reads stdin and @FILE a file."),
]
DisplayName = Annotated[_Text, typer.Option("--display-name", help="Name for user interfaces.")]
MaxTokenTtl = Annotated[
    float | None, duration_option("--max-token-ttl", help="Lifetime of the tokens from a login.")
]
Locality = Annotated[_Text, typer.Option("--token-locality", help="local or global.")]
Host = Annotated[
    _Text,
    typer.Option("--kubernetes-host", metavar="URL", help="URL of the Kubernetes API server."),
]
CaCert = Annotated[
    _Text,
    typer.Option(
        "--kubernetes-ca-cert", metavar="PEM", help="CA certificate of the API server, or @FILE."
    ),
]
Jwt = Annotated[
    _Text,
    typer.Option(
        "--kubernetes-service-account-jwt",
        metavar="JWT",
        help="Token that may create TokenReviews, or @FILE.",
    ),
]


def _config(current: Item, config: _Text, host: _Text, ca_cert: _Text, jwt: _Text) -> Item:
    """Return ``config`` or else ``current``, with the Kubernetes options."""
    if config is not None:
        try:
            current = json.loads(argument_text(config))
        except ValueError as error:
            fail(f"--config is not JSON: {error}; to read a file, pass @FILE", code=2)
        if not isinstance(current, dict):
            fail("--config must be a JSON object", code=2)
    return current | objects.given(
        Host=host,
        CACert=ca_cert and argument_text(ca_cert),
        ServiceAccountJWT=jwt and trim(argument_text(jwt)),
    )


@app.command("create")
def create(
    cluster: Cluster,
    name: Name,
    kind: Annotated[str, typer.Option("--type", help="jwt or kubernetes.")],
    config: Config = None,
    description: Description = None,
    display_name: DisplayName = None,
    max_token_ttl: MaxTokenTtl = None,
    locality: Locality = None,
    host: Host = None,
    ca_cert: CaCert = None,
    jwt: Jwt = None,
    meta: Meta = False,
    output: FormatOption = Format.text,
) -> None:
    """Create an auth method.

    Examples: kvnode acl auth-method create --name pods --type jwt --config @method.json
    """
    fields = objects.given(
        Name=name, Type=kind, Description=description, DisplayName=display_name,
        MaxTokenTTL=go_duration(max_token_ttl), TokenLocality=locality,
        Config=_config({}, config, host, ca_cert, jwt),
    )  # fmt: skip
    created = cluster.call(lambda kv: kv.acl_create("auth-method", fields))
    objects.show("auth-method", created, output, meta=meta)


@app.command("read")
def read(
    cluster: Cluster, name: Name, meta: Meta = False, output: FormatOption = Format.text
) -> None:
    """Print an auth method with its configuration."""
    found = cluster.call(lambda kv: objects.find(kv, "auth-method", name=name))
    objects.show("auth-method", found, output, meta=meta)


@app.command("update")
def update(
    cluster: Cluster,
    name: Name,
    config: Config = None,
    description: Description = None,
    display_name: DisplayName = None,
    max_token_ttl: MaxTokenTtl = None,
    locality: Locality = None,
    host: Host = None,
    ca_cert: CaCert = None,
    jwt: Jwt = None,
    no_merge: NoMerge = False,
    meta: Meta = False,
    output: FormatOption = Format.text,
) -> None:
    """Change an auth method. --config replaces the whole configuration."""

    def change(_: KvnodeClient, old: Item) -> Item:
        base = {"Name": old["Name"], "Type": old["Type"]} if no_merge else old
        return base | objects.given(
            Description=description, DisplayName=display_name,
            MaxTokenTTL=go_duration(max_token_ttl), TokenLocality=locality,
            Config=_config(base.get("Config") or {}, config, host, ca_cert, jwt),
        )  # fmt: skip

    updated = objects.update(cluster, "auth-method", "", name, change)
    objects.show("auth-method", updated, output, meta=meta)


@app.command("delete")
def delete(cluster: Cluster, name: Name, output: FormatOption = Format.text) -> None:
    """Delete an auth method, its binding rules and the tokens from its logins."""
    objects.delete(cluster, "auth-method", "", name, output)


@app.command("list")
def list_(cluster: Cluster, meta: Meta = False, output: FormatOption = Format.text) -> None:
    """List the auth methods."""
    objects.show_list(cluster, "auth-method", output, meta=meta)
