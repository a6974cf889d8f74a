"""The connection options that all client commands share.

A command with a parameter ``cluster: ClusterAccess`` gets ``--http-addr``, ``--timeout`` and the TLS and
ACL options in its place. The options and environment variables have the same meaning as in Consul's CLI.
A parameter of such a command whose type is another dataclass stands for one option per field.
"""

import asyncio
import inspect
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field, is_dataclass
from typing import Annotated, Any, get_type_hints

import typer

from kvnode.cli.durations import duration_option
from kvnode.cli.output import fail, print_message
from kvnode.client import ClientTls, KvnodeClient
from kvnode.client.environment import DEFAULT_ADDRESS, VARIABLES, Environment
from kvnode.client.results import parse_object
from kvnode.errors import KvnodeError

_METAVARS = {"--client-cert": "FILE", "--client-key": "FILE", "--auth-method": "NAME"}

CommandTimeout = Annotated[
    float,
    duration_option(
        "--timeout", least=0.1, help="Timeout for the whole command, such as 90 or 10m."
    ),
]
"""The ``--timeout`` of commands that make several requests, or long ones."""

ReadmitAfter = Annotated[
    float,
    duration_option(
        "--readmit-after", most=3600, help="How long the removed nodes are barred from rejoining."
    ),
]

Stale = Annotated[
    bool,
    typer.Option(
        "--stale",
        help="Read the node's local state, which works without a leader but may be stale.",
    ),
]


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterAccess:
    """The addresses and credentials for connecting to a cluster."""

    addresses: list[str]
    timeout_s: float
    tls: ClientTls
    token: str = ""
    """The secret of an ACL token."""
    auth_method: str = ""
    """The auth method to log in with if there is no token."""
    auth_token_file: str = ""
    """The file with the bearer token for the login. Empty means the pod's service account token."""
    http_auth: str = field(default="", repr=False)
    """``user:password`` for a proxy in front of the cluster."""

    @classmethod
    def from_environment(cls, environment: Environment, timeout_s: float) -> ClusterAccess:
        """Return the connection that the options and variables describe."""
        return cls(
            addresses=environment.addresses(),
            timeout_s=timeout_s,
            tls=environment.tls(),
            token=environment.token(),
            auth_method=environment.text("auth_method"),
            auth_token_file=environment.path("auth_token_file"),
            http_auth=environment.http_auth(),
        )

    def client(self, *, patient: bool = True) -> KvnodeClient:
        """Return a client. See ``KvnodeClient`` for ``patient``."""
        client = KvnodeClient(
            self.addresses,
            timeout_s=self.timeout_s,
            patient=patient,
            tls=self.tls,
            token=self.token,
            auth_method=self.auth_method,
            auth_token_file=self.auth_token_file or None,
            http_auth=self.http_auth,
        )
        client.requester.use_plain_sender()
        return client

    def call[T](self, call: Callable[[KvnodeClient], Coroutine[Any, Any, T]]) -> T:
        """Run ``call`` with a new client in a new event loop, and return its result."""

        async def run() -> T:
            async with self.client(patient=False) as client:
                return await call(client)

        return asyncio.run(run())

    def require_datacenter(self, name: str) -> None:
        """Raise the server's error if a name is given and is not that of the cluster's datacenter."""
        if name:
            self.call(lambda kv: kv.request("GET", "/v1/status/leader", params={"dc": name}))

    def require_one_address(self) -> None:
        """Exit if failover could apply the command to another node than the intended one."""
        if len(self.addresses) > 1:
            fail("this command acts on one node; select it with --http-addr", code=2)


async def request_object(kv: KvnodeClient, path: str, method: str = "GET") -> dict[str, Any]:
    """Send an idempotent request and return the JSON object in its response."""
    return parse_object((await kv.requester.request(method, path, safe=True)).body)


async def list_if_available(kv: KvnodeClient, path: str) -> list[Any] | None:
    """Return the JSON array at a path, or None if a single attempt to read it fails."""
    try:
        return list((await kv.requester.request("GET", path, safe=True, retry=False)).json())
    except KvnodeError, ValueError:
        return None


def _text(name: str, *, help: str, panel: str = "TLS") -> Any:  # noqa: A002
    variables = VARIABLES[name[2:].replace("-", "_")]  # for the help; ``Environment`` applies them
    option = typer.Option(
        name, envvar=[*variables], help=help, rich_help_panel=panel, metavar=_METAVARS.get(name)
    )
    return Annotated[str, option]


CONNECTION_OPTIONS: dict[str, tuple[Any, object]] = {
    "http_addr": (
        _text(
            "--http-addr",
            help="Address of a node, as http://… or https://…. Several, separated by commas, are "
            "tried in order.",
            panel="Connection",
        ),
        DEFAULT_ADDRESS,
    ),
    "timeout": (
        Annotated[
            float,
            duration_option(
                "--timeout",
                least=0.1,
                help="Timeout for a request including its retries, such as 30 or 1m30s.",
            ),
        ],
        30.0,
    ),
    "datacenter": (
        # For scripts that were written for Consul. Any name but the cluster's is an error.
        Annotated[str, typer.Option("--datacenter", hidden=True)],
        "",
    ),
    "ca_file": (
        _text(
            "--ca-file",
            help="CA certificate (PEM) for verifying the server. Default: the system's CAs.",
        ),
        "",
    ),
    "client_cert": (
        _text(
            "--client-cert",
            help="Client certificate, for servers with --tls-verify-clients.",
        ),
        "",
    ),
    "client_key": (
        _text(
            "--client-key",
            help="Private key of the client certificate.",
        ),
        "",
    ),
    "tls_server_name": (
        _text(
            "--tls-server-name",
            help="Name to verify the server's certificate against. Default: the host in the address.",
        ),
        "",
    ),
    "token": (
        _text(
            "--token",
            help="ACL token. Prefer the environment variable, because other users can see a "
            "command's options.",
            panel="Access",
        ),
        "",
    ),
    "token_file": (
        _text(
            "--token-file",
            help="File that contains the ACL token. Overrides the variables, but not --token.",
            panel="Access",
        ),
        "",
    ),
    "auth_method": (
        _text(
            "--auth-method",
            help="Auth method to log in with for the duration of the command, if there is no token.",
            panel="Access",
        ),
        "",
    ),
    "auth_token_file": (
        _text(
            "--auth-token-file",
            help="File with the bearer token for --auth-method. Default: the pod's service account "
            "token.",
            panel="Access",
        ),
        "",
    ),
}
"""The type and default of each connection option."""


def _environment(context: typer.Context) -> Environment:
    """Return the connection settings, with the options that are on the command line."""
    options = {
        name: context.params[name]
        for name in VARIABLES.keys() & CONNECTION_OPTIONS.keys()
        if (source := context.get_parameter_source(name)) and source.name == "COMMANDLINE"
    }
    if options.get("token") and options.get("token_file"):
        print_message("kvnode: warning: --token-file is ignored because --token is set")
    return Environment(options)


def add_cluster_options(app: typer.Typer) -> None:
    """Add the connection options to every command that has a ``cluster`` parameter, recursively."""
    for command in app.registered_commands:
        if command.callback is not None:
            command.callback = _with_options(command.callback)
    for group in app.registered_groups:
        if group.typer_instance is not None:
            add_cluster_options(group.typer_instance)


def _with_options(function: Callable[..., Any]) -> Callable[..., Any]:
    """Replace a command's ``cluster`` parameter with the options. Its own options take precedence."""
    if "cluster" not in inspect.signature(function).parameters:
        return function
    own = {p.name: p for p in _parameters(function) if p.name != "cluster"}
    parameters = [option for parameter in own.values() for option in _expanded(parameter)]
    parameters += [
        inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=default, annotation=hint)
        for name, (hint, default) in CONNECTION_OPTIONS.items()
        if name not in own
    ]
    parameters.append(
        inspect.Parameter("context", inspect.Parameter.KEYWORD_ONLY, annotation=typer.Context)
    )

    def command(**given: Any) -> Any:
        cluster = ClusterAccess.from_environment(_environment(given["context"]), given["timeout"])
        if "datacenter" not in own:
            cluster.require_datacenter(given["datacenter"])
        return function(cluster, **{name: _value(p, given) for name, p in own.items()})

    command.__name__, command.__doc__ = function.__name__, function.__doc__
    command.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
    command.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
    return command


def _parameters(function: Any) -> list[inspect.Parameter]:
    """Return the parameters of a function or a dataclass, with evaluated annotations."""
    hints = get_type_hints(function, include_extras=True)
    own = inspect.signature(function).parameters.values()
    return [p.replace(annotation=hints[p.name], kind=p.KEYWORD_ONLY) for p in own]


def _expanded(parameter: inspect.Parameter) -> list[inspect.Parameter]:
    """Return the options that a dataclass stands for, or any other parameter itself."""
    if not is_dataclass(parameter.annotation):
        return [parameter]
    fields = _parameters(parameter.annotation)
    return [each.replace(name=f"{parameter.name}_{each.name}") for each in fields]


def _value(parameter: inspect.Parameter, given: dict[str, Any]) -> Any:
    values = [given[option.name] for option in _expanded(parameter)]
    group: Any = parameter.annotation
    return group(*values) if is_dataclass(parameter.annotation) else values[0]
