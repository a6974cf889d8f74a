"""Prints the declared public interface of the kvnode on ``PYTHONPATH`` as JSON.

``interface`` runs this script in a separate process, so that no test has changed the modules. The
argument is the directory that contains ``kvnode`` and ``helm``. Each element of the interface is one
line. An optional parameter has two: "takes" and "without".
"""

import enum
import inspect
import json
import sys
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any, get_args, get_type_hints

import yaml
from typer.main import get_command

from kvnode.cli.app import app
from kvnode.server.config.settings import SETTINGS
from scripts.route_docs import document

PUBLIC_MODULES = (
    "kvnode.client", "kvnode.embedded", "kvnode.errors", "kvnode.raftos", "kvnode.replicated",
    "kvnode.testing",
)  # fmt: skip


def http() -> Iterator[str]:
    """Yield the routes, methods, parameters, and fields of request and response bodies."""
    api = document()
    for path, operations in api["paths"].items():
        for method, operation in operations.items():
            if method == "parameters":
                continue
            name = f"{method.upper()} {path}"
            yield name
            for parameter in operation.get("parameters", ()):
                if parameter["in"] != "path":
                    yield from _parameter_lines(
                        name, parameter["name"], parameter.get("required", False)
                    )
            for content in operation.get("requestBody", {}).get("content", {}).values():
                for member in _members(content.get("schema", {}), api):
                    yield f"{name} body {member}"
            responses = list(operation.get("responses", {}).values())
            variants = [each for one in responses for each in one.get("x-variants", {}).values()]
            for response in responses + variants:
                for content in response.get("content", {}).values():
                    for member in _members(content.get("schema", {}), api):
                        yield f"{name} answers {member}"


def _members(schema: dict[str, Any], api: dict[str, Any], depth: int = 0) -> Iterator[str]:
    if "$ref" in schema:
        schema = api["components"]["schemas"][schema["$ref"].rpartition("/")[2]]
    if depth > 6:
        return
    for part in (*schema.get("anyOf", ()), *schema.get("oneOf", ()), *schema.get("allOf", ())):
        yield from _members(part, api, depth + 1)
    if isinstance(schema.get("items"), dict):
        yield from (f"[]{member}" for member in _members(schema["items"], api, depth + 1))
    for name, member in schema.get("properties", {}).items():
        yield f".{name}"
        yield from (f".{name}{deeper}" for deeper in _members(member, api, depth + 1))


def _parameter_lines(owner: str, name: str, required: bool) -> Iterator[str]:
    yield f"{owner} takes {name}"
    if not required:
        yield f"{owner} without {name}"


def commands() -> Iterator[str]:
    """Yield the CLI's commands with their options and arguments."""

    def walk(command: Any, name: str) -> Iterator[str]:
        yield name
        position = 0
        hints = get_type_hints(inspect.unwrap(command.callback)) if command.callback else {}
        for parameter in command.params:
            if parameter.param_type_name == "argument":
                position += 1
                yield from _parameter_lines(name, f"argument {position}", parameter.required)
                continue
            takes_value = not getattr(parameter, "is_flag", False)
            for spelling in (*parameter.opts, *parameter.secondary_opts):
                shown = f"{spelling} VALUE" if takes_value else spelling
                yield from _parameter_lines(name, shown, parameter.required)
            hint = hints.get(parameter.name)
            for kind in (hint, *get_args(hint)):
                if isinstance(kind, enum.EnumType):
                    yield from (f"{name} {parameter.opts[0]} may be {each.value}" for each in kind)
        for word, part in getattr(command, "commands", {}).items():
            yield from walk(part, f"{name} {word}")

    yield from walk(get_command(app), "kvnode")


def settings() -> Iterator[str]:
    """Yield each setting with its flags, environment variable, Consul config keys and choices."""
    for setting in SETTINGS.values():
        yield f"{setting.name} {setting.kind}"
        yield f"{setting.name} is {setting.flag}"
        yield f"{setting.name} is {setting.variable}"
        yield from (f"{setting.name} is -{flag}" for flag in setting.consul_flags)
        yield from (f"{setting.name} is Consul's member {path}" for path in setting.consul_json)
        yield from (f"{setting.name} may be {choice}" for choice in setting.choices)


def python() -> Iterator[str]:
    """Yield the names in the public modules, with their parameters, attributes and base classes."""
    yield "kvnode.__version__"
    for module in map(import_module, PUBLIC_MODULES):
        for name in _public(module):
            yield from _described(getattr(module, name), f"{module.__name__}.{name}")


def _public(module: ModuleType) -> list[str]:
    """Return the public names that a module defines or exports, including lazily loaded ones."""
    own = [
        name
        for name, value in vars(module).items()
        if getattr(value, "__module__", "") == module.__name__
    ]
    names = dict.fromkeys((*getattr(module, "__all__", ()), *own))
    return [name for name in names if not name.startswith("_")]


def _described(thing: Any, name: str) -> Iterator[str]:
    yield name
    if not isinstance(thing, type):
        if callable(thing):
            yield from _signature(thing, name)
        return
    for base in thing.__mro__[1:-1]:
        if base.__module__ in {"builtins", "kvnode.errors"}:  # other bases are internal
            yield f"{name} is a {base.__name__}"
    if not issubclass(thing, enum.Enum):  # its signature is Python's, and differs by version
        yield from _signature(thing, name)
    for cls in thing.__mro__:
        if not cls.__module__.startswith("kvnode"):
            continue
        for member in (*inspect.get_annotations(cls), *vars(cls)):
            value = inspect.getattr_static(thing, member, None)
            if member.startswith("_") and member not in {"__aenter__", "__aiter__", "__enter__"}:
                continue
            yield f"{name}.{member}"
            if inspect.isfunction(value) or isinstance(value, staticmethod | classmethod):
                yield from _signature(getattr(thing, member), f"{name}.{member}")


def _signature(function: Any, name: str) -> Iterator[str]:
    try:
        parameters = list(inspect.signature(function).parameters.values())
    except ValueError:
        return
    for position, parameter in enumerate(parameters):
        if parameter.name == "self":
            continue
        if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            yield f"{name} has {parameter.replace(annotation=parameter.empty)}"
            continue
        yield from _parameter_lines(
            name, f"{parameter.name}=", parameter.default is parameter.empty
        )
        if parameter.kind is not parameter.KEYWORD_ONLY:
            yield f"{name} has {parameter.name} at place {position}"


def chart(tree: Path) -> Iterator[str]:
    """Yield each value of the Helm chart with its allowed types and choices."""
    schema = json.loads((tree / "helm/kvnode/values.schema.json").read_text())
    values = yaml.safe_load((tree / "helm/kvnode/values.yaml").read_text())

    def keys(value: Any, name: str) -> Iterator[str]:
        for key, inner in value.items() if isinstance(value, dict) else ():
            yield f"{name}{key}"
            yield from keys(inner, f"{name}{key}.")

    def allowed(part: dict[str, Any], name: str) -> Iterator[str]:
        if "$ref" in part:
            part = schema["definitions"][part["$ref"].rpartition("/")[2]]
        for option in (*part.get("anyOf", ()), *part.get("oneOf", ())):
            yield from allowed(option, name)
        types = part.get("type", ())
        for each in [types] if isinstance(types, str) else types:
            yield f"{name} may be {each}"
        yield from (f"{name} may be {json.dumps(word)}" for word in part.get("enum", ()))
        if isinstance(part.get("items"), dict):
            yield from allowed(part["items"], f"{name}[]")
        for key, inner in part.get("properties", {}).items():
            if "const" in inner:
                continue  # a name from other charts, which the schema rejects
            yield f"{name}.{key}".lstrip(".")
            yield from allowed(inner, f"{name}.{key}".lstrip("."))

    yield from keys(values, "")
    yield from allowed(schema, "")


def main() -> None:
    """Print all parts of the interface."""
    tree = Path(sys.argv[1])
    found = {
        "http": http(),
        "commands": commands(),
        "settings": settings(),
        "python": python(),
        "chart": chart(tree),
    }
    json.dump({part: sorted(set(lines)) for part, lines in found.items()}, sys.stdout)


if __name__ == "__main__":
    main()
