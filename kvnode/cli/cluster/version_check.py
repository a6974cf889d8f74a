"""Finds out whether this image's node would reject its settings or the cluster's data, for the chart's Job.

The Job provides a directory with the node's ``settings.json``, and with the file ``node``, which has the
arguments and variables of the node's container.
"""

import json
import os
import re
from pathlib import Path
from typing import NamedTuple

from kvnode import __version__
from kvnode.cli.connection import ClusterAccess, request_object
from kvnode.cli.streams import print_message
from kvnode.errors import KvnodeError
from kvnode.server.agent.startup.preflight import value_problems
from kvnode.server.config import SETTINGS, SettingError, load
from kvnode.server.config.invocation import Invocation
from kvnode.server.config.loading import load_with_errors
from kvnode.server.core.feature_levels import LEVEL

REFERENCE = re.compile(r"\$(?:\$|\(([^)]*)\))")
"""Kubernetes' reference to a variable, or its escaped dollar sign."""
NODE_VARIABLE = re.compile(r"KVNODE_|CONSUL_(?!HTTP_)")
"""The start of a variable's name that may configure a node."""


class Node(NamedTuple):
    """The part of a node's configuration that this Job can see."""

    arguments: list[str]
    variables: dict[str, str]
    is_complete: bool


def expand(text: str, variables: dict[str, str | None]) -> str | None:
    """Expand references as the kubelet does. Return None if one may have a value that is not known."""
    if any(name and variables.get(name) is None for name in REFERENCE.findall(text)):
        return None
    return REFERENCE.sub(lambda match: str(variables[match[1]]) if match[1] else "$", text)


def read_node(directory: Path) -> Node:
    """Read the container's description, without the values that come from other objects."""
    container = json.loads((directory / "node").read_text())
    variables: dict[str, str | None] = {}
    for each in container["env"]:
        is_hidden = each.get("valueFrom")
        variables[each["name"]] = None if is_hidden else expand(each.get("value", ""), variables)
    arguments = [expand(text, variables) for text in container["args"]]
    known = {name: value for name, value in variables.items() if value is not None}
    hides_variable = any(NODE_VARIABLE.match(name) for name in variables.keys() - known.keys())
    is_complete = not (container["hasHiddenSettings"] or hides_variable or None in arguments)
    return Node([each for each in arguments if each is not None], known, is_complete)


def startup_errors(arguments: list[str], variables: dict[str, str]) -> list[str]:
    """Return the errors with which this image's node would exit. No certificate or secret file is read."""
    try:
        loaded = load(arguments, variables, Invocation(by_entry_point=True))
    except SettingError as error:
        return str(error).splitlines()
    # A node starts with an invalid service or check.
    return value_problems(loaded._replace(definitions=()))


def flag_errors(arguments: list[str]) -> list[str]:
    """Return the error of an unknown flag, or of a flag's invalid value."""
    try:
        load_with_errors(arguments, {})  # it returns all other errors
    except SettingError as error:
        return str(error).splitlines()
    return []


def settings_problem(directory: Path) -> str:
    """Return the reason why a node would certainly not start with its settings, or an empty string."""
    node = read_node(directory)
    errors = startup_errors(node.arguments, node.variables)
    # The node also has the image's variables, which cannot be told from this Job's own.
    with_image = startup_errors(node.arguments, {**os.environ, **node.variables})
    # An address template depends on the network interfaces of the node's pod.
    certain = [error for error in errors if error in with_image and "{{" not in error]
    if not node.is_complete:
        # A hidden setting can resolve a conflict, but a node never accepts an invalid value.
        sources = tuple(
            source
            for name, setting in SETTINGS.items()
            for source in (f"{name} in {directory}/settings.json:", f"{setting.variable}:")
        )
        flags = flag_errors(node.arguments)
        certain = [error for error in certain if error.startswith(sources) or error in flags]
    for error in errors:
        if error not in certain:
            print_message(f"warning: this depends on what only the node can see: {error}")
    if not certain:
        return ""
    return "\n".join([f"kvnode {__version__} would not start with these settings:", *certain])


def data_problem(cluster: ClusterAccess) -> str:
    """Return the reason why this image cannot open the cluster's data, or an empty string."""
    try:
        level = cluster.call(lambda kv: request_object(kv, "/upgrade"))["level"]
    except KvnodeError as error:
        # A rollback or an upgrade may be what repairs the cluster, or creates the client's certificate.
        print_message(f"the cluster's feature level is unknown, so it was not checked: {error}")
        return ""
    if level <= LEVEL:
        return ""
    return (
        f"kvnode {__version__} cannot open the data, because feature level {level} is final. "
        "To go back, restore a snapshot into a new release."
    )
