"""``kvnode validate``: checks configuration files without starting a node."""

from __future__ import annotations

from typing import Annotated

import typer

from kvnode.cli.inputs import path
from kvnode.cli.output import Output, OutputOption, confirm, fail, print_message
from kvnode.errors import BadRequest, SettingError


def validate(
    files: Annotated[list[str], typer.Argument(help="Configuration files or directories.")],
    config_format: Annotated[
        str, typer.Option(metavar="FORMAT", help="toml, json or hcl. Default: by file extension.")
    ] = "",
    quiet: Annotated[bool, typer.Option("--quiet", help="Print nothing on success.")] = False,
    output: OutputOption = Output.text,
) -> None:
    """Check the settings, services and checks in configuration files. Exits with 1 if one is invalid.

    Pass all files of a node together. Environment variables and certificates are not read.

    Examples: kvnode validate /etc/kvnode/kvnode.toml
    """
    from kvnode.agent.configured_services import registration_of
    from kvnode.config import load
    from kvnode.net.api_error import ApiError

    for file in files:
        if not path(file).exists():
            fail(f"{file}: no such file")
    flags = [f"--config-file={path(file)}" for file in files]
    flags += [f"--config-format={config_format}"] if config_format else []
    try:
        loaded = load(flags, {}, require_data_dir=False)
    except SettingError as error:
        fail(f"invalid configuration: {error}")
    is_valid = True
    for definition in loaded.definitions:
        try:
            registration_of(definition, "node")
        except (ApiError, BadRequest, TypeError, ValueError) as error:
            print_message(f"kvnode: invalid {definition.kind} in {definition.where}: {error}")
            is_valid = False
    if not is_valid:
        raise typer.Exit(1)
    if not quiet:
        warnings = [notice.detail for notice in loaded.notices]
        for warning in warnings:
            print_message(f"warning: {warning}")
        confirm(output, "Configuration is valid!", warnings=warnings)
