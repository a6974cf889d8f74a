"""Finds and runs a command that was invoked as ``consul``."""

import sys
from collections.abc import Sequence
from importlib import import_module
from typing import Final

from kvnode.cli.consul.flags import ConsulCommand, NotConsulSyntax, names_of, parse
from kvnode.cli.consul.text import print_lines
from kvnode.cli.streams import report
from kvnode.errors import BadRequest, KvnodeError

COMMAND_MODULES: Final = {
    "debug": "files", "keygen": "tls", "kv": "kv", "lock": "lock", "members": "cluster",
    "operator": "cluster", "snapshot": "files", "tls": "tls", "watch": "watch",
}  # fmt: skip
"""The module whose ``COMMANDS`` has the commands that begin with a word."""
_SHARED: Final = frozenset({
    "acl", "catalog", "event", "force-leave", "info", "join", "leave", "login", "logout", "maint",
    "monitor", "reload", "services", "validate",
})  # fmt: skip
"""The commands for which kvnode already has Consul's flags and output."""
UNSUPPORTED: Final = {
    "acl translate-rules": "legacy ACLs",
    "config": "configuration entries",
    "connect": "service mesh",
    "exec": "remote execution",
    "intention": "service mesh",
    "keyring": "gossip",
    "operator area": "federation",
    "peering": "peering",
    "rtt": "network coordinates",
    "troubleshoot": "service mesh",
}
"""The commands outside kvnode's scope, and the feature that each needs."""
_HELP: Final = (["-h"], ["-help"], ["--help"])


def run(words: Sequence[str]) -> int | None:
    """Run a command line and return its exit code, or return None if Consul has no such command."""
    try:
        return _run(list(words))
    except KvnodeError as error:
        return report(error)
    except RuntimeError as error:
        typer = sys.modules.get("typer")  # only the commands that import it raise its exception
        if typer is None or not isinstance(error, typer.Exit):
            raise
        return int(error.exit_code)


def is_consul_command(word: str) -> bool:
    """Whether one of Consul's commands begins with a word, even an unsupported one."""
    return word in {*COMMAND_MODULES, *_SHARED, *UNSUPPORTED}


def commands_of(word: str) -> dict[str, ConsulCommand]:
    """Import and return the commands in the module for a first word."""
    return dict(import_module(f"{__package__}.{COMMAND_MODULES[word]}").COMMANDS)


def _run(words: list[str]) -> int | None:
    for name, feature in UNSUPPORTED.items():
        if _begins_with(words, name) and not (name == "exec" and _is_local_exec(words[1:])):
            raise BadRequest(f"consul {name} is not supported: kvnode has no {feature}")
    first = words[0] if words else ""
    if first in _SHARED:
        return _run_native(words)
    if first not in COMMAND_MODULES:
        return None
    commands = commands_of(first)
    name = next((name for name in commands if _begins_with(words, name)), "")
    if not name:
        return _run_native(words) if words[:2] == ["snapshot", "inspect"] else None
    command, rest = commands[name], words[len(name.split()) :]
    if rest in _HELP:
        return _print_help(name, command)
    try:
        return command.run(command.parse(rest))
    except NotConsulSyntax as error:
        return _run_as_kvnode(name, command, words, str(error))


def _run_as_kvnode(name: str, command: ConsulCommand, words: list[str], reason: str) -> int:
    """Run a line that Consul would reject, unless kvnode would too. ``lock`` has the flags of both."""
    from kvnode.cli.consul.native import NativeCommand

    native = NativeCommand(words)
    given = {word.lstrip("-").partition("=")[0] for word in words if word.startswith("-")}
    consul_only = names_of(command.flags.split()) - names_of(native.flags)
    if not native.flags or given & consul_only or name == "lock":
        raise BadRequest(f"{reason} (consul {name} -h)")
    return native.run()


def _run_native(words: list[str]) -> int:
    from kvnode.cli.consul.native import NativeCommand

    return NativeCommand(words).run()


def _begins_with(words: list[str], name: str) -> bool:
    return words[: name.count(" ") + 1] == name.split()


def _is_local_exec(words: list[str]) -> bool:
    """Whether the words are for kvnode's ``exec``, which runs a local program with keys as variables."""
    remote = ConsulCommand(
        lambda _line: 0, "node= prefix= service= shell tag= verbose wait= wait-repl="
    )
    try:
        line = parse(words, remote.all_flags, len(words))
    except NotConsulSyntax:
        return True
    is_remote = line.has_any(names_of(remote.flags.split()) - {"prefix"})
    return not is_remote and len(line.arguments) + len(line.texts("prefix")) > 1


def _print_help(name: str, command: ConsulCommand) -> int:
    flags = (
        f"  -{flag}VALUE" if flag.endswith("=") else f"  -{flag}" for flag in command.all_flags
    )
    return print_lines([
        f"Usage: consul {name} [options] {command.arguments}".rstrip(), "",
        "This is kvnode. The options have the same meaning as in Consul.", "", *flags,
    ])  # fmt: skip
