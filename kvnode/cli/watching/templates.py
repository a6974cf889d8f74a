"""Renders Jinja2 templates with keys and service instances."""

import asyncio
import inspect
import json
import os
import re
from collections.abc import Callable
from pathlib import Path
from types import CodeType
from typing import Any, ClassVar, Final

import jinja2
from jinja2.bccache import Bucket

from kvnode.cli.watching.key_watcher import KeyWatcher, ServiceTarget
from kvnode.cli.watching.together import WatchTarget
from kvnode.client.concurrency import runtime
from kvnode.client.concurrency.background import call_in_thread
from kvnode.client.concurrency.scope import CancelScope
from kvnode.common.text.decoding import decode_text

_NO_DEFAULT: Final = object()


async def render_template(template: Path, watcher: KeyWatcher) -> str:
    """Render a template. Every key and service that it uses is read, and then watched instead of others.

    Raises:
        ValueError: The template is invalid, or uses a key or variable that does not exist.
        OSError: A template cannot be read.
    """
    scope = CancelScope()
    functions = _Functions(watcher, scope)
    environment = _environment(template)
    environment.filters["from_json"] = _from_json
    # Unlike the variables of one rendering, globals are visible in imported macros.
    environment.globals.update(
        key=functions.key, keys=functions.keys, service=functions.service, env=dict(os.environ)
    )
    # A thread waits for the reads, because in Jinja2's async mode ``sort`` fails after ``map``.
    try:
        text = await watcher.consistently(
            lambda: runtime.result(call_in_thread(lambda: _render(template, environment)))
        )
    finally:
        scope.cancel()
    await watcher.forget_unused()
    return text


def _render(template: Path, environment: jinja2.Environment) -> str:
    try:
        return environment.get_template(template.name).render()
    except asyncio.CancelledError:
        return ""  # the caller no longer waits, and the thread would print the exception
    except jinja2.TemplateSyntaxError as error:
        raise ValueError(
            f"{error.name or template}, line {error.lineno}: {error.message}"
        ) from error
    except jinja2.TemplateNotFound as error:
        raise ValueError(f"{template}: no such template: {error.name}") from error
    except jinja2.TemplateError as error:
        raise ValueError(f"{template}: {error.message}") from error
    except (ArithmeticError, AttributeError, LookupError, RecursionError, TypeError) as error:
        # An error in the template, which may occur only with the current values.
        raise ValueError(f"{template}: {type(error).__name__}: {error}") from error


class _Functions:
    """The functions that templates can call."""

    def __init__(self, watcher: KeyWatcher, scope: CancelScope) -> None:
        self._watcher = watcher
        self._scope = scope

    def key(self, name: str, default: Any = _NO_DEFAULT) -> Any:
        """Return the value of a key."""
        target = WatchTarget(str(name), is_prefix=False)  # str() raises for an undefined variable
        if found := self._scope.run(self._watcher.read(target)):
            return _decoded(name, found[0].value)
        if default is _NO_DEFAULT:
            raise ValueError(f"no such key: {name}")
        return default

    def keys(self, prefix: str) -> dict[str, str]:
        """Map the keys under a prefix, without the prefix, to their values."""
        prefix = str(prefix)
        items = self._scope.run(self._watcher.items(prefix))
        return {item.key: _decoded(prefix + item.key, item.value) for item in items}

    def service(self, name: str, tag: str | None = None, passing: bool = True) -> list[Any]:
        """Return the instances of a service. As in consul-template, the name may be ``tag.name``."""
        if re.search("[@|~]", name):
            raise ValueError(
                f"service({name!r}): @, ~ and | are not supported; passing=false includes "
                "unhealthy instances"
            )
        if tag is None:
            tag, _, name = name.rpartition(".")
        target = ServiceTarget(name, tag, bool(passing))
        return list(self._scope.run(self._watcher.read(target)))


def _decoded(key: str, value: bytes) -> str:
    try:
        return value.decode()
    except UnicodeDecodeError:
        pass  # not chained, because the exception contains the value
    raise ValueError(f"the value of {key} is not valid UTF-8")


class _JsonObject(dict[str, Any]):
    """An object from ``from_json``. Its field ``items`` hides the method, even if it is not a string."""


def _from_json(value: object) -> Any:
    try:
        return json.loads(str(value).removeprefix("\ufeff"), object_hook=_JsonObject)
    except json.JSONDecodeError as error:
        where = f"{error.msg} at line {error.lineno}, column {error.colno}"
    # Not chained, because the exception contains the value.
    raise ValueError(f"from_json: the value is not valid JSON: {where}")


class _ShadowingValue(str):
    """The value of a key that is named like a method: ``c.items`` is the value, ``c.items()`` the call."""

    __slots__ = ("method",)
    method: Callable[..., Any]

    def __call__(self, *arguments: Any) -> Any:
        return self.method(*arguments)


class _MissingEntry(jinja2.StrictUndefined):
    """A missing key that is named like a method: ``c.items`` is undefined, and ``c.items()`` the call."""

    __slots__ = ("_method",)
    jinja_pass_arg = None  # Jinja2 looks this up before a call

    def __init__(self, name: str, method: Callable[..., Any]) -> None:
        super().__init__(_is_function(name))
        self._method = method

    def __call__(self, *arguments: Any, **options: Any) -> Any:
        return self._method(*arguments, **options)


class _Environment(jinja2.Environment):
    """Prefers the entries of a mapping to its methods."""

    def getattr(self, obj: Any, attribute: str) -> Any:
        """Evaluate ``obj.attribute``."""
        found = super().getattr(obj, attribute)
        if not (isinstance(obj, dict) and inspect.isbuiltin(found)):
            return found
        if attribute not in obj:
            return _MissingEntry(attribute, found)
        if not isinstance(obj[attribute], str):
            return (
                obj[attribute] if isinstance(obj, _JsonObject) else _MissingEntry(attribute, found)
            )
        value = _ShadowingValue(obj[attribute])
        value.method = found
        return value

    def getitem(self, obj: Any, argument: Any) -> Any:
        """Evaluate ``obj[argument]``, which Jinja2 also resolves to a method if the entry is missing."""
        found = super().getitem(obj, argument)
        return (
            self.getattr(obj, argument)
            if isinstance(obj, dict) and inspect.isbuiltin(found)
            else found
        )


def _is_function(name: str) -> str:
    return f"{name!r} is a function, and no key has this name"


def _reject_function(value: Any) -> Any:
    """Keep ``<built-in method upper …>`` out of the output when the parentheses are missing."""
    if inspect.isbuiltin(value) or inspect.ismethod(value):
        raise jinja2.UndefinedError(_is_function(value.__name__))
    return value


class _Compiled(jinja2.BytecodeCache):
    """Keeps the code of each template until its source changes. Compiling takes longer than rendering."""

    _latest: ClassVar[dict[tuple[str, str], tuple[str, CodeType | None]]] = {}

    def load_bytecode(self, bucket: Bucket) -> None:
        checksum, code = self._latest.get(self._key(bucket), ("", None))
        bucket.code = code if checksum == bucket.checksum else None

    def dump_bytecode(self, bucket: Bucket) -> None:
        self._latest[self._key(bucket)] = bucket.checksum, bucket.code

    def _key(self, bucket: Bucket) -> tuple[str, str]:
        return bucket.key, bucket.environment.newline_sequence


def _source(template: Path) -> str:
    try:
        return decode_text(template.read_bytes())
    except ValueError as error:
        raise ValueError(f"{template}: {error}") from None


def _environment(template: Path) -> jinja2.Environment:
    """Return an environment that loads the templates next to this one, and keeps its line endings."""
    source = _source(template)

    def load(name: str) -> str | None:
        if name == template.name:
            return source
        try:
            return _source(template.parent / name)
        except FileNotFoundError, NotADirectoryError:
            return None

    return _Environment(
        loader=jinja2.FunctionLoader(load),
        bytecode_cache=_Compiled(),
        undefined=jinja2.StrictUndefined,
        finalize=_reject_function,
        newline_sequence="\r\n" if 2 * source.count("\r\n") > source.count("\n") else "\n",
        keep_trailing_newline=True,
        trim_blocks=True,
        lstrip_blocks=True,
    )
