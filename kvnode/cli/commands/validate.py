"""``kvnode validate``: checks configuration files without starting a node."""

import os
import sys
from typing import Annotated

import typer

from kvnode.cli.inputs import path
from kvnode.cli.output import Output, OutputOption, confirm, print_message


def validate(
    files: Annotated[list[str], typer.Argument(help="Configuration files or directories.")],
    config_format: Annotated[
        str, typer.Option(metavar="FORMAT", help="toml, json or hcl. Default: by file extension.")
    ] = "",
    quiet: Annotated[bool, typer.Option("--quiet", help="Print nothing on success.")] = False,
    strict: Annotated[
        bool, typer.Option("--strict", help="Also fail if the node would not start on this host.")
    ] = False,
    output: OutputOption = Output.text,
) -> None:
    """Check the settings, services and checks in configuration files. Exits with 1 if one is invalid.

    Pass all files of a node together. The KVNODE_* variables apply as they do to the node. An unusable
    certificate or secret file, or a missing route to the peers, is a warning, because the node's host may
    have it. A certificate that has expired, expires soon or lacks the name that peers verify is a warning
    even with --strict, because a node starts with it. Before an upgrade, use operator upgrade check.

    Examples: kvnode validate /etc/kvnode/kvnode.toml
    """
    from kvnode.cli.upgrade.node_settings import examine_on_host, load_settings
    from kvnode.server.config.invocation import ENTRY_POINT, Invocation

    # For Consul, a file without `server` describes an agent, which needs no default ACL policy.
    invocation = Invocation(as_consul=os.path.basename(sys.argv[0]) in ("consul", ENTRY_POINT))
    flags = [f"--config-file={path(file)}" for file in files]
    flags += [f"--config-format={config_format}"] if config_format else []
    node = examine_on_host(load_settings(flags, os.environ, invocation))
    on_host = [f"a node would not start on this host: {error}" for error in node.host_errors]
    problems = [f"invalid configuration: {error}" for error in node.errors]
    problems += [*node.definition_errors, *(on_host if strict else [])]
    if quiet and not problems:
        return
    warnings = [*(each.detail for each in node.warnings), *([] if strict else on_host)]
    for warning in warnings:
        print_message(f"warning: {warning}")
    for problem in problems:
        print_message(f"kvnode: {problem}")
    if problems:
        raise typer.Exit(1)
    confirm(output, "Configuration is valid!", warnings=warnings)
