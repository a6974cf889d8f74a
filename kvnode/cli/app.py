"""All commands in one typer application, for help and for tests."""

from kvnode.cli.loader import all_commands

app = all_commands()
