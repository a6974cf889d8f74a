"""Runs commands and Python programs in forks of a process that has already imported kvnode."""

from __future__ import annotations

import gc
import marshal
import os
import pkgutil
import signal
import socket
import sys
import traceback
from collections.abc import Mapping, Sequence
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Final

import typer.main

import kvnode

_STUB: Final = """#!{python} -IS
import _socket, marshal, posix, sys
server = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
server.connect({address!r})
streams = b"".join(number.to_bytes(4, sys.byteorder) for number in range(3))
request = marshal.dumps((sys.argv, posix.environ, posix.getcwd()))
server.sendmsg([request], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, streams)])
posix._exit(int(server.recv(16)))
"""
"""An executable that passes its arguments, environment and streams to the fork server."""


def preload() -> None:
    """Import all of kvnode and the libraries that it imports lazily."""
    for module in pkgutil.walk_packages(kvnode.__path__, "kvnode."):
        if not module.name.endswith(("pytest_plugin", "pydantic_settings")):
            import_module(module.name)
    for name in ("uvloop", "yaml", "jinja2.sandbox"):
        import_module(name)
    if kvnode.__version__ == "0.1.0":  # it builds the parsers of all commands on each run
        typer.main.get_command = cache(typer.main.get_command)
        typer.main.get_command(import_module("kvnode.cli.commands").app)
    gc.freeze()


def start(
    argv: Sequence[str], environment: Mapping[str, str], streams: Sequence[int], folder: str = "."
) -> int:
    """Fork ``kvnode ARGUMENTS`` or ``python -c CODE``, and return the process ID."""
    if pid := os.fork():
        return pid
    code = 1
    try:
        os.setsid()
        os.chdir(folder)
        for number, stream in enumerate(streams):
            os.dup2(stream, number)
        os.closerange(3, 256)
        os.environ.clear()
        os.environ.update(environment)
        sys.argv = list(argv)
        sys.orig_argv = [sys.executable, "-m", "kvnode", *argv[1:]]
        if argv[0].endswith("python"):
            exec(argv[2], {"__name__": "__main__"})
        else:
            import_module("kvnode.cli.main").main()
        code = 0
    except SystemExit as stop:
        code = int(stop.code or 0)
    except Exception:  # noqa: BLE001  # as the interpreter does
        traceback.print_exc()
    finally:
        try:
            sys.stdout.flush()
        finally:
            os._exit(code)


def wait(pid: int) -> int:
    """Return the exit code of a child process."""
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


def install_commands(folder: Path) -> None:
    """Create the executables in a folder, and start their fork server."""
    address = "\0forks"
    folder.mkdir()
    for name in ("kvnode", "consul", "python"):
        (folder / name).write_text(_STUB.format(python=sys.executable, address=address))
        (folder / name).chmod(0o755)
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(address)
        listener.listen()
        if os.fork():
            return
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)
        while True:
            with listener.accept()[0] as connection:
                if not os.fork():
                    try:
                        _serve(connection)
                    finally:
                        os._exit(0)


def _serve(connection: socket.socket) -> None:
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    request, streams, _, _ = socket.recv_fds(connection, 1 << 17, 3)
    argv, variables, folder = marshal.loads(request)
    environment = {name.decode(): value.decode() for name, value in variables.items()}
    connection.send(b"%d" % wait(start(argv, environment, streams, folder)))
