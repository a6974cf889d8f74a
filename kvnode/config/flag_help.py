"""The flag list of ``kvnode agent --help``."""

from __future__ import annotations

import textwrap
from collections.abc import Iterator
from itertools import groupby

from kvnode.config.declaration import Setting
from kvnode.config.settings import SETTINGS


def default_of(setting: Setting) -> str:
    """Return a setting's default as Markdown, or an empty string if it has none."""
    match setting.default:
        case bool(value):
            return "on" if value else "off"
        case "" | ():
            return ""
        case value:
            return f"`{value}`"


def flags_help() -> str:
    """Return the flags as plain text, for ``kvnode agent --help``."""
    return "\n".join(_flag_lines())


def _flag_lines() -> Iterator[str]:
    for section, settings in groupby(SETTINGS.values(), key=lambda setting: setting.section):
        yield f"{section}:"
        for setting in settings:
            consul = "".join(f", -{flag}" for flag in setting.consul_flags)
            placeholder = "" if setting.kind == "bool" else f" {setting.unit or setting.kind}"
            yield f"  {setting.flag}{consul}{placeholder}"
            default = default_of(setting).strip("`")
            text = setting.help + (f" Default: {default}." if default else "")
            yield textwrap.fill(text, 100, initial_indent=" " * 6, subsequent_indent=" " * 6)
        yield ""
