"""Reports a node that runs on its earlier settings, certificate or secret, and might not start again."""

import re
from collections.abc import Iterable
from typing import Final

from kvnode.common.conditions import Severity, declare
from kvnode.server.agent.startup.plain_port import plain_port_problems
from kvnode.server.agent.startup.preflight import check_files, value_problems
from kvnode.server.agent.tasks.security import peer_name_error, tls_files
from kvnode.server.config import Config, LoadedConfig

RELOAD_REFUSED: Final = declare(
    "reload_refused",
    Severity.PROBLEM,
    meaning="The node cannot use its changed certificate, peer secret or configuration, and runs on the "
    "previous one. After a restart it would exit, or its peers would reject it.",
    remedy="Correct the file before the node restarts. A certificate or secret is reloaded within seconds. "
    "After a change to the configuration, run kvnode reload on that node.",
    urgency=-5,
    stores_writes=True,
)
_QUOTED: Final = re.compile(r"""(?<!\w)(['"])(?:\\.|(?!\1).)*\1|(?<=or \{ after ).+(?=: line )""")
"""A value as ``repr`` quotes it, or the word after which the HCL parser stopped."""
_CHARACTERS_MAX: Final = 1000


def start_errors(running: Config, loaded: LoadedConfig, host_for_peers: str = "") -> list[str]:
    """Return why a node would not start with settings that a reload has read but not applied.

    Invalid services and checks prevent no start. The files in use are left to ``Security``, which notices
    their repair without another reload. Without ``host_for_peers``, no peer verifies the certificate.
    """
    config = loaded.config
    errors = value_problems(config) + plain_port_problems(config)
    if _security_of(config) != _security_of(running):
        errors += _file_errors(config, host_for_peers)
    if path := config.peer_secret_file:  # it may be the secret itself
        errors = [error.replace(f"cannot read {path}:", "cannot read it:") for error in errors]
    return errors


def _security_of(config: Config) -> object:
    return tls_files(config), config.tls_server_name, config.peer_secret_file


def _file_errors(config: Config, host_for_peers: str) -> list[str]:
    problems, leaf = check_files(config)
    if problems or leaf is None or not host_for_peers:
        return [f"a node would not start on this host: {each}" for each in problems]
    name_error = peer_name_error(config, leaf, config.tls_server_name or host_for_peers)
    return [name_error] if name_error else []


def describe_rejections(config_errors: Iterable[str], file_errors: Iterable[str]) -> str:
    """Return the message of ``RELOAD_REFUSED``, or an empty string if there are no errors.

    The values that configuration errors quote are omitted, because one may be a misplaced secret.
    """
    lines = [line for error in config_errors for line in _QUOTED.sub("'…'", error).splitlines()]
    parts = [f"the configuration is invalid: {'; '.join(lines)}"] if lines else []
    return "; ".join(part[:_CHARACTERS_MAX] for part in (*parts, *file_errors))
