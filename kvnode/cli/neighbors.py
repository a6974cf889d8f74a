"""Stops a command whose prefix also selects a neighboring folder; see ``keys.missing_slash``."""

from typing import Annotated

import typer

from kvnode.cli.connection import ClusterAccess
from kvnode.cli.fast_start.key_api import KeyApi
from kvnode.cli.hints import warn
from kvnode.cli.keys.plans import require_force

Force = Annotated[
    bool,
    typer.Option("--force", help="Go on even if a prefix without a slash selects other folders."),
]


def check_neighbors(
    cluster: ClusterAccess, prefix: str, *, stops: bool, dry_run: bool = False
) -> None:
    """Exit with 1 if a prefix selects a neighbor. Unless it ``stops``, or in a dry run, only warn."""
    message = KeyApi(lambda: cluster).neighbor(prefix)
    if message and stops:
        require_force([message], dry_run=dry_run)
    elif message:
        warn(message)
