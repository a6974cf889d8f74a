"""``kvnode acl``: the group of the ACL commands."""

from __future__ import annotations

import typer

app = typer.Typer(help="Manage ACL policies, roles, tokens and auth methods.", no_args_is_help=True)
