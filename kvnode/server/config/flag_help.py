"""The flag list of ``kvnode agent --help``."""

import textwrap
from itertools import groupby

from kvnode.server.config.declaration import Setting
from kvnode.server.config.settings import SETTINGS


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
    lines = []
    for section, settings in groupby(SETTINGS.values(), key=lambda setting: setting.section):
        lines.append(f"{section}:")
        for setting in settings:
            consul = "".join(f", -{flag}" for flag in setting.consul_flags)
            placeholder = "" if setting.kind == "bool" else f" {setting.unit or setting.kind}"
            lines.append(f"  {setting.flag}{consul}{placeholder}")
            default = default_of(setting).strip("`")
            text = setting.help + (f" Default: {default}." if default else "")
            lines += textwrap.wrap(text, 100, initial_indent=" " * 6, subsequent_indent=" " * 6)
        lines.append("")
    return "\n".join(lines)
