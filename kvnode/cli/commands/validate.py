"""``kvnode validate``: checks configuration files without starting a node."""

import os
import sys
from typing import Annotated

import typer

from kvnode.cli.inputs import path
from kvnode.cli.output import Output, OutputOption, confirm, fail, print_message
from kvnode.errors import SettingError


def validate(
    files: Annotated[list[str], typer.Argument(help="Configuration files or directories.")],
    config_format: Annotated[
        str, typer.Option(metavar="FORMAT", help="toml, json or hcl. Default: by file extension.")
    ] = "",
    quiet: Annotated[bool, typer.Option("--quiet", help="Print nothing on success.")] = False,
    strict: Annotated[
        bool, typer.Option("--strict", help="Fail if a certificate or secret file is unusable.")
    ] = False,
    output: OutputOption = Output.text,
) -> None:
    """Check the settings, services and checks in configuration files. Exits with 1 if one is invalid.

    Pass all files of a node together. The KVNODE_* variables apply as they do to the node. An unusable
    certificate or secret file is a warning, because it may exist only on the node's host. A certificate
    that has expired, expires soon or lacks the name that peers verify is a warning even with --strict,
    because a node starts with it.

    Examples: kvnode validate /etc/kvnode/kvnode.toml
    """
    from kvnode.server.agent.startup.plain_port import plain_port_problems
    from kvnode.server.agent.startup.preflight import (
        certificate_warnings,
        check_files,
        value_problems,
    )
    from kvnode.server.agent.startup.private_node import membership_problems
    from kvnode.server.config.invocation import ENTRY_POINT, Invocation
    from kvnode.server.config.loading import load_with_errors

    # For Consul, a file without `server` describes an agent, which needs no default ACL policy.
    invocation = Invocation(as_consul=os.path.basename(sys.argv[0]) in ("consul", ENTRY_POINT))
    flags = [f"--config-file={path(file)}" for file in files]
    flags += [f"--config-format={config_format}"] if config_format else []
    try:
        loaded, errors = load_with_errors(flags, os.environ, invocation)
    except SettingError as error:
        fail(f"invalid configuration: {error}")
    errors += membership_problems(loaded.config) + plain_port_problems(loaded.config)
    problems = [f"invalid configuration: {error}" for error in errors]
    problems += value_problems(loaded)
    checked = check_files(loaded.config)
    problems += checked.problems if strict else []
    if quiet and not problems:
        return
    warnings = [notice.detail for notice in loaded.notices]
    warnings += [] if strict else checked.problems
    warnings += certificate_warnings(loaded.config, checked.leaf) if checked.leaf else []
    for warning in warnings:
        print_message(f"warning: {warning}")
    for problem in problems:
        print_message(f"kvnode: {problem}")
    if problems:
        raise typer.Exit(1)
    confirm(output, "Configuration is valid!", warnings=warnings)
