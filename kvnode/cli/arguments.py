"""Passes a command line to typer in the order that ``splitter`` gives it.

Typer gets the options first, each with its value as a separate word, then ``--``, then the arguments. A
value is therefore never mistaken for an option.
"""

from contextlib import ExitStack
from itertools import pairwise
from typing import Any, Final, NoReturn

import typer
from typer.core import TyperCommand, TyperGroup

from kvnode.cli.hints import collecting_hints
from kvnode.cli.output import fail
from kvnode.cli.plain_values import PlainValues
from kvnode.cli.splitter import InvalidArguments, Option, SplitWords, split_words
from kvnode.cli.streams import report
from kvnode.cli.suggestions import suggest_command
from kvnode.errors import KvnodeError

_COMMAND_FIRST: Final = "options go after the command: kvnode kv get --http-addr … app/db"


def _options(command: Any, context: Any) -> dict[str, Option]:
    found: dict[str, Option] = {}
    for param in command.get_params(context):
        if param.param_type_name != "option":
            continue
        takes_value = not (getattr(param, "is_flag", False) or getattr(param, "count", False))
        on, off = param.opts, param.secondary_opts
        found |= dict.fromkeys(on, Option(takes_value, off[0] if off else ""))
        found |= dict.fromkeys(off, Option(takes_value, on[0]))
    return found


class _PlainHelp:
    """Replaces typer's help and usage line."""

    def format_help(self, ctx: Any, formatter: Any) -> None:
        """Write the help."""
        from kvnode.cli.help import format_help

        formatter.write(format_help(self, ctx))

    def collect_usage_pieces(self, ctx: Any) -> list[str]:
        """Return the words after the command's name in the usage line."""
        from kvnode.cli.help import usage

        return usage(self)


class CliCommand(_PlainHelp, PlainValues, TyperCommand):
    """A command that accepts options and arguments in any order, and turns errors into exit codes."""

    any_text = False
    """Whether the last argument may be any text, even one that looks like an option."""
    enough: frozenset[str] = frozenset()
    """Options that, given with a number, make the second argument unnecessary."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Separate the options from the other words, then parse them."""
        given = self._split(ctx, args)
        number = args[-1].partition("=")[2].lstrip("+-") if args else ""
        is_enough = given.ambiguous_option in self.enough and number.isdecimal()
        if self.any_text and given.ambiguous_option and not is_enough:
            _usage_error(
                ctx,
                f"is {given.ambiguous_option} an option or the value? Put -- before a value that begins "
                "with a dash, or put the option before the key; '' is an empty value",
            )
        arities = [p.nargs for p in self.get_params(ctx) if p.param_type_name == "argument"]
        if -1 not in arities and len(given.arguments) > len(arities):
            text = (
                "an argument with spaces needs quotes"
                if arities
                else "this command takes no arguments"
            )
            if "#" in given.arguments:
                text = "zsh allows comments after a command only with setopt interactive_comments"
            counts = f"got {len(given.arguments)}, expected at most {len(arities)}"
            _usage_error(ctx, f"too many arguments ({counts}): {text}")
        # Parsing a time already gives a hint, so the format must be known before typer parses anything.
        formats = [value for name, value in pairwise(given.options) if name in ("--output", "-o")]
        with ExitStack() as stack:  # typer does not close the context after a usage error
            stack.enter_context(collecting_hints(bool(formats) and formats[-1].lower() == "json"))
            try:
                rest = super().parse_args(ctx, [*given.options, "--", *given.arguments])
            except typer.BadParameter as error:
                error.message = error.message.removeprefix("Value error, ")  # from pydantic
                raise
            ctx.with_resource(stack.pop_all())
        return rest

    def invoke(self, ctx: Any) -> Any:
        """Run the command. On an error, print it and exit with 2 for an invalid request, and otherwise
        1.
        """
        try:
            return super().invoke(ctx)
        except KvnodeError as error:
            code = report(error, offer_stale=ctx.params.get("stale") is False)
            raise typer.Exit(code) from error

    def _split(self, ctx: Any, args: list[str]) -> SplitWords:
        options = _options(self, ctx)
        try:
            return split_words(
                args, options, mixed=ctx.allow_interspersed_args, any_text=self.any_text
            )
        except InvalidArguments as error:
            _usage_error(ctx, str(error))


class CliGroup(_PlainHelp, PlainValues, TyperGroup):
    """A group of ``CliCommand`` objects. The group's own options precede the command's name."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Separate the options from the other words, then parse them."""
        if not args and self.no_args_is_help:
            typer.echo(ctx.get_help())
            raise typer.Exit(2)
        options = _options(self, ctx)
        try:
            given = split_words(args, options, mixed=False)
        except InvalidArguments as error:
            _usage_error(ctx, str(error) if options.keys() - {"--help"} else _COMMAND_FIRST)
        return super().parse_args(ctx, [*given.options, *given.arguments])

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        """Find the command. For a command name from another tool, suggest kvnode's equivalent."""
        words = " ".join((*ctx.command_path.split()[1:], args[0]))
        if args[0] not in self.commands and (suggestion := suggest_command(words)):
            _usage_error(ctx, f"unknown command: kvnode {words}; use {suggestion}")
        return super().resolve_command(ctx, args)


def _usage_error(context: Any, message: str) -> NoReturn:
    fail(f"{message} ({context.command_path} --help)", code=2)


def install_argument_parsing(app: typer.Typer) -> None:
    """Make every command and group, at any depth, a ``CliCommand`` or ``CliGroup``."""
    app.info.cls = CliGroup
    for command in app.registered_commands:
        if not (command.cls and issubclass(command.cls, CliCommand)):
            command.cls = CliCommand
    for group in app.registered_groups:
        group.cls = CliGroup
        if group.typer_instance is not None:
            install_argument_parsing(group.typer_instance)
