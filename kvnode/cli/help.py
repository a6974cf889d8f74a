"""Formats ``--help``. Option names are never truncated, and each example has its own line."""

import inspect
import re
import shutil
import textwrap
from collections.abc import Iterator
from enum import Enum
from pathlib import Path
from typing import Any, Final

_WIDTH_MAX: Final = 100
_NAME_COLUMN: Final = 28
"""The column of the descriptions. A longer name gets a line of its own."""

SECTIONS: Final = {
    "kvnode": {
        "Run nodes": "dev agent validate tls",
        "Work with keys": "kv exec render sync",
        "Locks and events": "lock session event",
        "Service discovery": "services catalog health maint",
        "Access control": "login logout acl quota limit",
        "Inspect the cluster": "status changes members usage info monitor debug",
        "Operate the cluster": "snapshot migrate operator join leave force-leave reload",
        "Tools": "bench bench-report bench-clean completion version",
        "Internal": "kubernetes",
    },
    "kvnode kv": {
        "Read and write": "get put delete list grep cp mv txn import apply export sensitive",
        "Look at the past": "log history diff",
        "Correct mistakes": "undo rollback purge",
        "Follow new changes": "changes watch",
    },
}
"""The commands of the large groups by task, in the order of the help. Other groups are alphabetical."""


def format_help(command: Any, context: Any) -> str:
    """Return the help of a command or group."""
    width = max(50, min(shutil.get_terminal_size().columns - 1, _WIDTH_MAX))
    paragraphs, examples = split_description(command)
    parts = [f"Usage: {' '.join([context.command_path, *usage(command)])}"]
    parts += [textwrap.fill(text, width, break_on_hyphens=False) for text in paragraphs]
    sections = _command_sections(getattr(command, "commands", {}), context.command_path)
    sections |= {"Arguments": [], "Options": []}
    for param in command.params:
        if not param.hidden:
            is_argument = param.param_type_name == "argument"
            title = "Arguments" if is_argument else param.rich_help_panel or "Options"
            name = param.name.upper() if is_argument else _signature(param)
            sections.setdefault(title, []).append((name, _description(param)))
    sections["Options"].append(("-h, --help", "Show this help."))
    if examples:
        parts.append("\n  ".join(["Examples:", *examples]))
    parts += [
        "\n".join([f"{title}:", *_rows(rows, width)]) for title, rows in sections.items() if rows
    ]
    return "\n\n".join(parts) + "\n"


def _command_sections(commands: dict[str, Any], path: str) -> dict[str, list[tuple[str, str]]]:
    """Return the names and summaries of a group's visible commands, by heading."""
    summaries = {
        name: re.split(r"(?<=\.)\s", " ".join((command.help or "").split()))[0]
        for name, command in sorted(commands.items())
        if not command.hidden
    }
    sections = {
        title: [(name, summaries.pop(name)) for name in names.split() if name in summaries]
        for title, names in SECTIONS.get(path, {}).items()
    }
    sections["Commands"] = list(summaries.items())
    return sections


def usage(command: Any) -> list[str]:
    """Return the words that follow a command's name in its usage line."""
    if hasattr(command, "commands"):
        return ["[OPTIONS]", "[COMMAND]"] if command.invoke_without_command else ["COMMAND"]
    return ["[OPTIONS]", *placeholders(command)]


def placeholders(command: Any) -> Iterator[str]:
    """Yield the arguments of a command, such as ``KEY`` and ``[VALUE]``."""
    for param in command.params:
        if param.param_type_name == "argument":
            word = param.name.upper() + ("..." if param.nargs == -1 else "")
            yield word if param.required else f"[{word}]"


def split_description(command: Any) -> tuple[list[str], list[str]]:
    """Return a command's paragraphs, and its examples, which the docstring separates with `` · ``."""
    # The help of a runnable group is its summary, and its callback has the details.
    is_runnable_group = getattr(command, "invoke_without_command", False)
    text = inspect.getdoc(command.callback) if is_runnable_group else command.help
    text = f"{inspect.cleandoc(text or '')}\n\n{command.epilog or ''}"
    description, *examples = re.split(r"^Examples?: ", text, flags=re.MULTILINE)
    paragraphs = [" ".join(part.split()) for part in description.strip().split("\n\n")]
    return paragraphs, [line for part in examples for line in " ".join(part.split()).split(" · ")]


def choices(param: Any) -> list[str]:
    """Return the values of a parameter whose type is an enumeration or a literal, or else an empty list."""
    return [str(getattr(each, "value", each)) for each in param.type_descriptor.choices or ()]


def default_of(param: Any) -> str:
    """Return a parameter's default as a user would type it, or "" if it is empty, zero or false."""
    match param.default:
        case _ if param.required or not param.default:
            return ""
        case Enum() as member:
            return str(member.value)
        case bool():
            return "true"
        case int() | float() as number:
            return f"{number:.10g}" + ("s" if param.metavar == "DURATION" else "")
        case other:
            return str(other)


def _signature(option: Any) -> str:
    names = ", ".join(
        sorted([*option.opts, *option.secondary_opts], key=lambda name: name[1] == "-")
    )
    if option.is_flag or option.count:
        return names
    kind, last_word = option.type_descriptor.item_type, option.opts[0].rpartition("-")[2]
    if option.metavar or choices(option):
        value = option.metavar or "|".join(choices(option))
    elif kind in (int, float):
        value = "N"
    elif last_word in ("file", "dir", "name", "id", "addr", "address"):
        value = last_word.upper()
    else:
        value = "PATH" if kind is Path else "TEXT"
    return f"{names} {value}"


def _description(param: Any) -> str:
    sentences = [param.help or ""]
    if param.required and param.param_type_name == "option":
        sentences.append("Required.")
    if param.param_type_name == "argument" and choices(param):
        sentences.append(f"One of {', '.join(choices(param))}.")
    if default := default_of(param):
        sentences.append(f"Default: {default}.")
    if param.envvar:
        names = [param.envvar] if isinstance(param.envvar, str) else param.envvar
        sentences.append(f"Variable: {', '.join(names)}.")
    return " ".join(sentences)


def _rows(rows: list[tuple[str, str]], width: int) -> Iterator[str]:
    column = min(max(len(name) for name, _ in rows) + 4, _NAME_COLUMN)
    for name, text in rows:
        lines = textwrap.wrap(text, width - column, break_on_hyphens=False, break_long_words=False)
        first = lines.pop(0) if lines and len(name) + 4 <= column else ""
        yield f"  {name:<{column - 2}}{first}".rstrip()
        yield from (" " * column + line for line in lines)
