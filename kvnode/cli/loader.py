"""Loads commands by name, so that a command imports only its own module."""

from collections.abc import Sequence
from copy import copy
from importlib import import_module
from typing import Annotated, Any, Final

import typer

from kvnode.cli.arguments import install_argument_parsing
from kvnode.cli.connection import add_cluster_options

_PARTS: Final = {
    "dev": "dev:app",
    "kv": "kv:app",
    "kv history": "changes:history",
    "kv diff": "diff:diff",
    "kv purge": "changes:purge",
    "kv log": "write_log:log",
    "kv undo": "undo:undo",
    "kv rollback": "undo:rollback",
    "kv changes": "changes:changes",
    "kv export": "import_export:export",
    "kv grep": "grep:grep",
    "kv sensitive": "sensitive:app",
    "kv import": "import_export:import_",
    "kv apply": "apply:apply",
    "kv txn": "txn:txn",
    "kv watch": "watch:watch",
    "bench": "bench:bench",
    "bench-report": "bench_report:bench_report",
    "bench-clean": "bench_clean:bench_clean",
    "completion": "completion:completion",
    "exec": "watch:exec_",
    "lock": "lock:lock",
    "members": "operator:members",
    "operator": "operator:app",
    "operator autopilot": "autopilot:app",
    "operator recover": "recover:recover",
    "operator reinstate": "reinstate:reinstate",
    "operator upgrade": "upgrade:app",
    "quota": "quota:app",
    "limit": "limit:app",
    "usage": "usage:usage",
    "render": "render:render",
    "snapshot": "snapshot:app",
    "migrate": "migrate:app",
    "sync": "sync:sync",
    "acl": "acl:app",
    "acl apply": "acl_apply:apply",
    "acl auth-method": "acl_auth_method:app",
    "acl binding-rule": "acl_binding_rule:app",
    "acl denials": "acl_denials:denials",
    "acl policy": "acl_policy:app",
    "acl role": "acl_role:app",
    "acl templated-policy": "acl_templated_policy:app",
    "acl token": "acl_token:app",
    "login": "login:login",
    "logout": "login:logout",
    "catalog": "catalog:app",
    "services": "services:app",
    "maint": "services:maint",
    "health": "health:health",
    "session": "session:app",
    "event": "event:event",
    "info": "node:info",
    "monitor": "node:monitor",
    "reload": "node:reload",
    "join": "node:join",
    "leave": "node:leave",
    "force-leave": "node:force_leave",
    "status": "status:status",
    "changes": "admin_changes:changes",
    "debug": "debug:debug",
    "validate": "validate:validate",
    "tls": "tls:app",
    "kubernetes": "kubernetes:app",
}
"""The module and attribute of each command and group. A group includes the commands in its module."""
_RUN_PROGRAMS: Final = frozenset({"kv watch", "exec", "lock"})
"""Commands that run another program, whose command line follows their first argument."""


def all_commands() -> typer.Typer:
    """Return an application with all commands. Call it only once, because it modifies the groups."""
    app = _empty_app()
    for name in _PARTS:
        group, _, word = name.rpartition(" ")
        _add(_part(group) if group else app, word, name, _part(name))
    return _finalize_app(app)


def is_command(word: str) -> bool:
    """Whether a command other than ``agent`` and ``version`` begins with a word."""
    return word in _PARTS


def one_command(words: Sequence[str]) -> typer.Typer | None:
    """Return an application with only the command that ``words`` begin with.

    Return None if there is no such command. The caller then loads all commands for help and
    suggestions.
    """
    first, second = (*words[:2], "", "")[:2]
    if first not in _PARTS:
        return None
    part = _part(first)
    if isinstance(part, typer.Typer) and part.registered_callback is None:
        part, name = copy(part), f"{first} {second}"
        part.registered_commands = [c for c in part.registered_commands if c.name == second]
        part.registered_groups = [g for g in part.registered_groups if g.name == second]
        if not part.registered_commands and not part.registered_groups:
            if name not in _PARTS:
                return None
            _add(part, second, name, _part(name))
    app = _empty_app()
    _add(app, first, first, part)
    return _finalize_app(app)


def _part(name: str) -> Any:
    module, _, attribute = _PARTS[name].partition(":")
    return getattr(import_module(f"kvnode.cli.commands.{module}"), attribute)


def _add(group: typer.Typer, word: str, name: str, part: Any) -> None:
    if isinstance(part, typer.Typer):
        group.add_typer(part, name=word)
    else:
        settings = {"allow_interspersed_args": False} if name in _RUN_PROGRAMS else None
        group.command(word, context_settings=settings)(part)


def _empty_app() -> typer.Typer:
    return typer.Typer(
        name="kvnode",
        help="A replicated, Consul-compatible key-value store: run nodes, read and write keys, "
        "operate the cluster.",
        epilog="Examples: kvnode dev --detach · kvnode kv put greeting hello · kvnode kv get greeting · "
        "kvnode kv log --since 1h · kvnode kv undo 4711 · kvnode status",
        no_args_is_help=True,
        add_completion=False,
        pretty_exceptions_enable=False,
        rich_markup_mode=None,
    )


def _finalize_app(app: typer.Typer) -> typer.Typer:
    app.command("agent", add_help_option=False)(_agent)
    app.command("version")(_version)
    add_cluster_options(app)
    install_argument_parsing(app)
    return app


def _agent() -> None:
    """Run one node. For its flags, see kvnode agent --help."""
    raise AssertionError("main() handles this command before typer runs")


def _version(
    output: Annotated[str, typer.Option("--output", help="Output format: text or json.")] = "text",
) -> None:
    """Print the version."""
    raise AssertionError("main() handles this command before typer runs")
