"""Stops a command whose prefix also selects a neighboring folder; see ``client.planning.prefixes``."""

from typing import Annotated

import typer

from kvnode.cli.connection import ClusterAccess
from kvnode.cli.fast_start.key_api import KeyApi
from kvnode.cli.keys.plans import require_force

Force = Annotated[
    bool,
    typer.Option("--force", help="Go on even if a prefix without a slash selects other folders."),
]


def check_neighbors(
    cluster: ClusterAccess, prefix: str, *, stops: bool, dry_run: bool = False
) -> None:
    """Exit with 1 if a prefix selects a neighbor. Unless it ``stops``, or in a dry run, only warn."""
    if message := KeyApi(lambda: cluster).neighbor(prefix):
        require_force([message], dry_run=dry_run, force=not stops)
