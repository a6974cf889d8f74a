"""The cluster that a command asks, and the options for it, declared once.

A command with a parameter ``cluster: Cluster`` gets ``--http-addr``, ``--timeout`` and the options for TLS
in its place. Options and environment variables mean what they mean to Consul's command line.
"""

from __future__ import annotations

import asyncio
import inspect
import os
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any, TypeVar, get_type_hints

import typer

from kvnode.cli.durations import duration_option
from kvnode.client import ClientTls, KvnodeClient
from kvnode.client.results import parse_object
from kvnode.text.decoding import decode_text, trim

T = TypeVar("T")

WholeTimeout = Annotated[
    float, duration_option("--timeout", least=0.1, help="For all of it: 90, 10m.")
]
"""For commands that make several requests, or long ones."""

_FALSE = frozenset({"0", "f", "false", "no", "off"})


@dataclass(frozen=True, slots=True, kw_only=True)
class Cluster:
    """Whom to ask, and how."""

    addresses: list[str]
    timeout_s: float
    tls: ClientTls
    token: str = ""
    """The secret of an access token."""
    auth_method: str = ""
    """Without one, log in by this auth method."""
    auth_token_file: str = ""
    """With what; empty: the token of the pod's service account."""

    def client(self, *, patient: bool = True) -> KvnodeClient:
        """Return a client; for ``patient`` see there."""
        client = KvnodeClient(
            self.addresses,
            timeout_s=self.timeout_s,
            patient=patient,
            tls=self.tls,
            token=self.token,
            auth_method=self.auth_method,
            auth_token_file=self.auth_token_file or None,
        )
        client.requester.be_plain()
        return client

    def ask(self, call: Callable[[KvnodeClient], Coroutine[Any, Any, T]]) -> T:
        """Run requests, and return their result."""

        async def run() -> T:
            async with self.client(patient=False) as client:
                return await call(client)

        return asyncio.run(run())


async def ask_object(kv: KvnodeClient, path: str, method: str = "GET") -> dict[str, Any]:
    """Return the JSON object that a route answers; asking again must change nothing."""
    return parse_object((await kv.requester.ask(method, path, safe=True)).body)


def _text(name: str, *variables: str, help: str, panel: str | None = "TLS") -> Any:  # noqa: A002
    option = typer.Option(name, envvar=[*variables], help=help, rich_help_panel=panel)
    return Annotated[str, option]


_OPTIONS: dict[str, tuple[Any, object]] = {
    "http_addr": (
        _text(
            "--http-addr",
            "KVNODE_HTTP_ADDR",
            "CONSUL_HTTP_ADDR",
            help="Node to ask, http://… or https://…; several, separated by commas, are tried in turn.",
            panel=None,
        ),
        "http://127.0.0.1:8500",
    ),
    "timeout": (
        Annotated[
            float,
            duration_option(
                "--timeout", least=0.1, help="How long to wait for an answer, in all: 30, 1m30s."
            ),
        ],
        30.0,
    ),
    "ca_file": (
        _text(
            "--ca-file",
            "KVNODE_CACERT",
            "CONSUL_CACERT",
            "KVNODE_TLS_CA_FILE",
            help="CA that the server's certificate must lead to, PEM. Not given: the system's.",
        ),
        "",
    ),
    "client_cert": (
        _text(
            "--client-cert",
            "KVNODE_CLIENT_CERT",
            "CONSUL_CLIENT_CERT",
            help="Certificate to show, for servers with --tls-verify-clients.",
        ),
        "",
    ),
    "client_key": (
        _text("--client-key", "KVNODE_CLIENT_KEY", "CONSUL_CLIENT_KEY", help="Its key."),
        "",
    ),
    "tls_server_name": (
        _text(
            "--tls-server-name",
            "KVNODE_TLS_SERVER_NAME",
            "CONSUL_TLS_SERVER_NAME",
            help="Name that the server's certificate must be for. Not given: the host in the address.",
        ),
        "",
    ),
    "token": (
        _text(
            "--token",
            "KVNODE_HTTP_TOKEN",
            "CONSUL_HTTP_TOKEN",
            help="Secret of an access token, rather in the variable: others see a command's options.",
            panel="Access",
        ),
        "",
    ),
    "token_file": (
        _text(
            "--token-file",
            "KVNODE_HTTP_TOKEN_FILE",
            "CONSUL_HTTP_TOKEN_FILE",
            help="File with it. Without effect beside --token.",
            panel="Access",
        ),
        "",
    ),
    "auth_method": (
        _text(
            "--auth-method",
            "KVNODE_AUTH_METHOD",
            help="Without a token, log in by this auth method for the time of the command.",
            panel="Access",
        ),
        "",
    ),
    "auth_token_file": (
        _text(
            "--auth-token-file",
            "KVNODE_AUTH_TOKEN_FILE",
            help="File to log in with. Not given: the token of the pod's service account.",
            panel="Access",
        ),
        "",
    ),
}
"""Type and default of each."""


def token_of_environment() -> str:
    """Return the token for commands without the options."""
    names = ("KVNODE_HTTP_TOKEN", "CONSUL_HTTP_TOKEN", "KVNODE_ACL_INITIAL_MANAGEMENT")
    return next((trim(os.environ[name]) for name in names if os.environ.get(name)), "")


def _read_token(token: str, file: str) -> str:
    if trim(token) or not trim(file):
        return trim(token)
    path = os.path.expanduser(trim(file))
    try:
        return trim(decode_text(Path(path).read_bytes()))
    except (OSError, ValueError) as error:
        raise typer.BadParameter(f"--token-file {path}: {error}") from error


def base_addresses(http_addr: str) -> list[str]:
    """Cut ``--http-addr`` into addresses; ``KVNODE_HTTP_SSL`` and ``CONSUL_HTTP_SSL`` make each https."""
    addresses = [trim(part) for part in trim(http_addr).replace(",", " ").split() if trim(part)]
    if not _switch("HTTP_SSL", default=False):
        return addresses
    return ["https://" + address.rpartition("://")[2] for address in addresses]


def _switch(name: str, *, default: bool) -> bool:
    for variable in ("KVNODE_" + name, "CONSUL_" + name):
        if value := os.environ.get(variable, ""):
            return trim(value).lower() not in _FALSE
    return default


def add_cluster_options(app: typer.Typer) -> None:
    """Add the options to every command of an application that asks a cluster, nested ones included."""
    for command in app.registered_commands:
        if command.callback is not None:
            command.callback = _with_options(command.callback)
    for group in app.registered_groups:
        if group.typer_instance is not None:
            add_cluster_options(group.typer_instance)


def _with_options(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a command with the options instead of its parameter; an option of its own replaces one."""
    own = inspect.signature(function).parameters
    if "cluster" not in own:
        return function
    hints = get_type_hints(function, include_extras=True)
    parameters = [p.replace(annotation=hints[n]) for n, p in own.items() if n != "cluster"]
    parameters += [
        inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=default, annotation=hint)
        for name, (hint, default) in _OPTIONS.items()
        if name not in own
    ]

    def command(**given: Any) -> Any:
        cluster = Cluster(
            addresses=base_addresses(given["http_addr"]),
            timeout_s=given["timeout"],
            tls=ClientTls(
                ca_file=os.path.expanduser(trim(given["ca_file"])),
                cert_file=os.path.expanduser(trim(given["client_cert"])),
                key_file=os.path.expanduser(trim(given["client_key"])),
                server_name=trim(given["tls_server_name"]),
                verify=_switch("HTTP_SSL_VERIFY", default=True),
            ),
            token=_read_token(given["token"], given["token_file"]),
            auth_method=trim(given["auth_method"]),
            auth_token_file=os.path.expanduser(trim(given["auth_token_file"])),
        )
        return function(cluster, **{name: given[name] for name in own if name != "cluster"})

    command.__name__, command.__doc__ = function.__name__, function.__doc__
    command.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
    command.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
    return command
