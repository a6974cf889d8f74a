"""Reads settings from the command line, in kvnode's spelling and in Consul's."""

import difflib
from collections.abc import Iterator, Sequence

from kvnode.errors import SettingError
from kvnode.server.config import consul
from kvnode.server.config.declaration import Setting, Value
from kvnode.server.config.notices import ConfigNotices, FileValue, Notice
from kvnode.server.config.protections import has_requirement
from kvnode.server.config.settings import SETTINGS
from kvnode.server.config.values import convert

_BY_FLAG: dict[str, Setting] = {
    spelling: setting
    for setting in SETTINGS.values()
    for spelling in (setting.flag[2:], *setting.consul_flags)
}


def read_flags(argv: Sequence[str], findings: ConfigNotices) -> dict[str, Value]:
    """Return the settings that were given as flags.

    Consul flags that have no effect are added to the notices of ``findings``, or to its keys if they
    are security settings.

    Raises:
        SettingError: A flag is unknown, or its value is invalid.
    """
    found: dict[str, Value] = {}
    rest = iter(argv)
    for argument in rest:
        if not argument.startswith("-") or argument.strip("-") == "":
            raise SettingError(f"{argument!r}: expected a flag")
        name, equals, value = argument.lstrip("-").partition("=")
        setting = _BY_FLAG.get(name.replace("_", "-"))
        if setting is None:
            if name.startswith("no-") and (negated := _BY_FLAG.get(name[3:])) is not None:
                if negated.kind != "bool" or equals:
                    problem = "only boolean flags can be negated, and without a value"
                    raise SettingError(f"{argument}: {problem}")
                found[negated.name] = False
            elif name == "log-json":
                # Consul's boolean flag maps to a value of log_format.
                found["log_format"] = "text" if value in ("false", "0") else "json"
            elif (flag := f"-{name}") == consul.HTTPS_PORT_FLAG:
                findings.keys[flag] = FileValue(value if equals else _next(flag, rest), flag)
            else:
                _skip_consul_flag(name, value if equals else None, rest, findings)
            continue
        if not equals:
            value = "true" if setting.kind == "bool" else _next(argument, rest)
        _put(found, setting, value, argument.partition("=")[0])
    return found


def has_consul_flags(argv: Sequence[str]) -> bool:
    """Whether a flag has Consul's single dash, or a name that kvnode accepts only for Consul's sake."""
    for argument in argv:
        spelling = argument.partition("=")[0]
        name = spelling.lstrip("-")
        setting = _BY_FLAG.get(name)
        if setting and spelling.startswith("-") and spelling != setting.flag:
            return True
    return False


def _put(found: dict[str, Value], setting: Setting, value: str, where: str) -> None:
    """Store a flag's value. A repeated flag appends to a list, and overrides any other type."""
    if setting.kind == "list":
        so_far = found.get(setting.name, ())
        assert isinstance(so_far, tuple)
        # A flag holds one pair, whose value may contain commas.
        more = convert(setting, [value] if setting.form == "pair" else value, where)
        assert isinstance(more, tuple)
        found[setting.name] = so_far + more
    else:
        found[setting.name] = convert(setting, value, where)


def _next(argument: str, rest: Iterator[str]) -> str:
    value = next(rest, None)
    if value is None:
        raise SettingError(f"{argument}: requires a value")
    return value


def _skip_consul_flag(
    name: str, value: str | None, rest: Iterator[str], findings: ConfigNotices
) -> None:
    if name in consul.SILENT_SWITCHES:
        return
    if name not in consul.IGNORED_SWITCHES | consul.IGNORED_VALUES:
        near = difflib.get_close_matches(name, _BY_FLAG, n=1)
        hint = f"; did you mean --{near[0]}?" if near else ""
        raise SettingError(f"--{name}: no such flag{hint}")
    if name in consul.IGNORED_VALUES and value is None:
        value = _next(f"-{name}", rest)
    notice = Notice("flag_ignored", f"-{name} is a Consul flag that has no effect here")
    if has_requirement(key := name.replace("-", "_")):
        findings.keys[key] = FileValue(value, f"-{name}")
    else:
        findings.notices.append(notice)
