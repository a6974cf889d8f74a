"""Runs kvnode's own commands, and lets them take the connection flags that only Consul has."""

from collections.abc import Sequence
from importlib import import_module
from typing import Any, Final

import typer

from kvnode.cli.consul.api import connection_options
from kvnode.cli.consul.flags import HTTP_FLAGS, Line, NotConsulSyntax, names_of, parse
from kvnode.cli.loader import one_command
from kvnode.cli.output import IMITATES_CONSUL
from kvnode.errors import BadRequest

UNSUPPORTED_FLAGS: Final = {
    "from-token=": "legacy ACLs",
    "token-secret": "legacy ACLs",
    "upgrade-legacy": "legacy ACLs",
    "wan": "federation",
}


class NativeCommand:
    """The command of kvnode that a command line names."""

    def __init__(self, words: Sequence[str]) -> None:
        """Load the command. If the words name none, ``run`` prints kvnode's help or suggestion."""
        app = one_command(words) or import_module("kvnode.cli.app").app
        self._root = typer.main.get_command(app)
        command: Any = self._root
        self._name, self._rest = [], list(words)
        while self._rest and self._rest[0] in getattr(command, "commands", ()):
            self._name.append(self._rest.pop(0))
            command = command.commands[self._name[-1]]
        self.flags = {
            spelling.lstrip("-") + ("" if parameter.is_flag else "=")
            for parameter in command.params
            if parameter.param_type_name == "option"
            for spelling in (*parameter.opts, *parameter.secondary_opts)
        }
        """The names of its options, as in ``ConsulCommand.flags``."""

    def run(self) -> int:
        """Run the command, and return its exit code."""
        # Consul's own wording for these is on stdout, or absent.
        imitating = IMITATES_CONSUL.set(self._name in (["maint"], ["force-leave"]))
        # Consul's ACL commands never ask or doubt, and print the secrets that they receive.
        implied: tuple[str, ...] = ("yes", "secrets") if self._name[:1] == ["acl"] else ()
        if implied and self._name[-1] in ("create", "update"):
            implied += ("force",)
        options = [f"--{name}" for name in implied if name in self.flags]
        try:
            words = [*self._name, *options, *self._translated_words()]
            self._root.main(words, prog_name="kvnode")
        except SystemExit as stop:
            return int(stop.code or 0)
        finally:
            IMITATES_CONSUL.reset(imitating)
        return 0

    def _translated_words(self) -> list[str]:
        if "http-addr=" not in self.flags:
            return self._rest
        foreign = {*HTTP_FLAGS.split(), *UNSUPPORTED_FLAGS} - self.flags
        try:
            line = parse(self._rest, self.flags | foreign, len(self._rest))
        except NotConsulSyntax:
            return self._rest
        for name, feature in UNSUPPORTED_FLAGS.items():
            if flag := line.find(name.rstrip("=")):
                raise BadRequest(f"-{flag.name} is not supported: kvnode has no {feature}")
        dropped = names_of(foreign)
        flags = [str(flag) for flag in line.flags if flag.name not in dropped]
        if ca_file := connection_options(line).get("ca_file"):
            flags.append(f"--ca-file={ca_file}")
        return [*flags, *self._argument_words(line)]

    def _argument_words(self, line: Line) -> list[str]:
        """Return the arguments, and any ``--`` before them. Without it, options may be among them."""
        start = len(self._rest) - len(line.arguments)
        return self._rest[start - 1 if self._rest[start - 1 : start] == ["--"] else start :]
