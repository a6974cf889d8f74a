"""Reports a node that runs on its earlier settings, certificate or secret, and might not start again."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from kvnode.agent.startup.preflight import file_problems, value_problems
from kvnode.agent.tasks.security import tls_files
from kvnode.conditions import Severity, declare
from kvnode.config import Config, LoadedConfig

RELOAD_REFUSED: Final = declare(
    "reload_refused",
    Severity.PROBLEM,
    meaning="The node cannot use its changed certificate, peer secret or configuration, and runs on the "
    "previous one. After a restart it would exit, or its peers would reject it.",
    remedy="Correct the file before the node restarts. A certificate or secret is reloaded within seconds. "
    "After a change to the configuration, run kvnode reload on that node.",
    urgency=-5,
)
_QUOTED: Final = re.compile(r"""(?<!\w)(['"])(?:\\.|(?!\1).)*\1|(?<=or \{ after ).+(?=: line )""")
"""A value as ``repr`` quotes it, or the word after which the HCL parser stopped."""
_CHARACTERS_MAX: Final = 1000


def start_errors(running: Config, loaded: LoadedConfig) -> list[str]:
    """Return why a node would not start with settings that a reload has read but not applied.

    Invalid services and checks prevent no start. The files in use are left to ``Security``, which notices
    their repair without another reload.
    """
    errors = value_problems(loaded._replace(definitions=()))
    if _files_of(loaded.config) != _files_of(running):
        errors += file_problems(loaded.config)
    if path := loaded.config.peer_secret_file:  # it may be the secret itself
        errors = [error.replace(f"cannot read {path}:", "cannot read it:") for error in errors]
    return errors


def _files_of(config: Config) -> object:
    return tls_files(config), config.peer_secret_file


def describe_rejections(config_errors: Iterable[str], file_errors: Iterable[str]) -> str:
    """Return the message of ``RELOAD_REFUSED``, or an empty string if there are no errors.

    The values that configuration errors quote are omitted, because one may be a misplaced secret.
    """
    lines = [line for error in config_errors for line in _QUOTED.sub("'…'", error).splitlines()]
    parts = [f"the configuration is invalid: {'; '.join(lines)}"] if lines else []
    return "; ".join(part[:_CHARACTERS_MAX] for part in (*parts, *file_errors))
