"""``kvnode render``: a file made of a template and keys."""

from __future__ import annotations

import asyncio
import os
import stat
import uuid
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from kvnode.cli.children.user_command import command_line, run_handler
from kvnode.cli.connection import Cluster
from kvnode.cli.inputs import path, reason
from kvnode.cli.key_watcher import Follower, Place, end_by_signal
from kvnode.cli.output import emit, fail, say
from kvnode.client import KVPair
from kvnode.text.decoding import decode_text

_NOTHING: Final = object()


def render(
    cluster: Cluster,
    template: Annotated[str, typer.Argument(help="File with a Jinja2 template.")],
    output: Annotated[str, typer.Argument(help="File to write; not given: print it.")] = "",
    watch: Annotated[
        bool, typer.Option("--watch", help="Write it again whenever a key in it changes.")
    ] = False,
    command: Annotated[
        str, typer.Option("--run", help="Command for the shell, after the file has changed.")
    ] = "",
) -> None:
    """Write a file from a Jinja2 template, in one step; its mode stays.

    key("app/db/host") is a key's text, key("app/port", "80") has a default. keys("app/users/") has all below a
    prefix: the rest of each name with its text. env is the environment. What is not there is an error, and the
    file stays as it is.

    Examples: kvnode render app.conf.j2 · kvnode render --watch --run 'nginx -s reload' site.j2 /etc/nginx/site.conf
    """  # noqa: E501
    if not output and (watch or command):
        fail("--watch and --run need a file to write", code=2)
    if watch:
        end_by_signal()
    asyncio.run(_render(cluster, path(template), output, watch=watch, command=command))


async def _render(
    cluster: Cluster, template: Path, output: str, *, watch: bool, command: str
) -> None:
    async with cluster.client(patient=not watch) as kv:
        follower = Follower(kv, lasting=watch)
        while True:
            try:
                text = await _text(template, follower)
                is_new = bool(output) and replace(path(output), text.encode())
            except (ValueError, OSError) as error:
                if not (watch and follower.has_read):
                    fail(reason(error))
                say(f"kvnode: {reason(error)}; {output} stays as it is")
                is_new = False
            else:
                if not output:
                    emit(text.encode())
            if is_new:
                say(f"{output} has changed")
                await _run(command, is_last=not watch)
            if not watch:
                return
            await follower.changed()


async def _run(command: str, *, is_last: bool) -> None:
    if not command:
        return
    code = await run_handler(command_line([command]), os.environ)
    if code:
        say(f"kvnode: {command} ended with {code}")
        if is_last:
            raise typer.Exit(code)


class _Unread(Exception):
    """The template needs keys that were not read yet."""

    def __init__(self, place: Place) -> None:
        super().__init__(place.name)
        self.place = place


async def _text(template: Path, follower: Follower) -> str:
    """Fill in a template; every key that it asks for is read, and followed from then on.

    Raises:
        ValueError: It is no template, or something that it names is not there.
    """
    environment = _environment(template.parent)
    while True:
        try:
            return _filled(template, environment, follower)
        except _Unread as unread:
            await follower.pairs(unread.place)


def _environment(folder: Path) -> Any:
    """Return what reads the templates of a folder, each once."""
    import jinja2

    return jinja2.Environment(
        loader=jinja2.FunctionLoader(lambda name: decode_text((folder / name).read_bytes())),
        undefined=jinja2.StrictUndefined,
        keep_trailing_newline=True,
        trim_blocks=True,
        lstrip_blocks=True,
    )


def _filled(template: Path, environment: Any, follower: Follower) -> str:
    import jinja2

    def pairs(place: Place) -> Sequence[KVPair]:
        known = follower.known(place)
        if known is None:
            raise _Unread(place)
        return known

    def key(name: str, default: Any = _NOTHING) -> Any:
        found = pairs(Place(name, is_prefix=False))
        if found:
            return _decoded(found[0])
        if default is _NOTHING:
            raise ValueError(f"there is no key {name}")
        return default

    def keys(prefix: str) -> dict[str, str]:
        found = pairs(Place(prefix, is_prefix=True))
        return {pair.key.removeprefix(prefix): _decoded(pair) for pair in found}

    try:
        made = environment.get_template(template.name)
        return str(made.render(key=key, keys=keys, env=dict(os.environ)))
    except jinja2.TemplateSyntaxError as error:
        raise ValueError(
            f"{error.name or template}, line {error.lineno}: {error.message}"
        ) from error
    except jinja2.TemplateError as error:
        raise ValueError(f"{template}: {error.message}") from error
    except (ArithmeticError, AttributeError, LookupError, RecursionError, TypeError) as error:
        # The template's own mistake, perhaps only with the present values.
        raise ValueError(f"{template}: {type(error).__name__}: {error}") from error


def _decoded(pair: KVPair) -> str:
    try:
        return pair.value.decode()
    except UnicodeDecodeError:
        pass  # not chained: the error holds the value
    raise ValueError(f"{pair.key} holds bytes that are no text")


def replace(file: Path, content: bytes) -> bool:
    """Replace a file in one step, and keep its mode and owner; False if it has this content already.

    Raises:
        ValueError: It is a device or a pipe, which nobody could use any more.
        OSError: It cannot be written; it is what it was.
    """
    file = file.resolve()  # a link stays one
    before = file.stat() if file.exists() else None
    if before is not None:
        if not stat.S_ISREG(before.st_mode):
            raise ValueError(f"{file} is no file")
        if file.read_bytes() == content:
            return False
    fresh = file.with_name(f".{file.name}.{uuid.uuid4().hex}")
    try:
        fresh.touch(mode=0o600 if before else 0o666, exist_ok=False)
        with fresh.open("r+b") as out:
            if before is not None:
                with suppress(PermissionError):  # only root gives files away
                    os.fchown(out.fileno(), before.st_uid, before.st_gid)
                os.fchmod(out.fileno(), before.st_mode & 0o7777)
            out.write(content)
        fresh.replace(file)
    finally:
        fresh.unlink(missing_ok=True)
    return True
