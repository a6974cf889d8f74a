"""Starts a node as a child process that does not outlive its parent."""

import ctypes
import os
import signal
import subprocess
import sys
import sysconfig
from collections.abc import Mapping, Sequence
from typing import IO, Final

from kvnode.common.process import signals, systemd

_PARENT_VARIABLE: Final = "_KVNODE_PARENT"
"""The parent's process ID, and the signal that its death sends to the child."""
_PR_SET_PDEATHSIG: Final = 1


def launch(
    module_and_flags: Sequence[str],
    environ: Mapping[str, str],
    *,
    orphan_signal: signal.Signals,
    stdin: int = subprocess.DEVNULL,
    stdout: IO[bytes] | int | None,
    stderr: IO[bytes] | int | None,
) -> subprocess.Popen[bytes]:
    """Run a module with this process's interpreter and module path.

    Pass secrets in ``environ``, because every user can read a command line. Linux sends ``orphan_signal``
    when the calling thread ends, so that thread must outlive the child.
    """
    # The standard library comes first. The node imports more of it than an application does, so a
    # secrets.py next to the application's script would otherwise break only the node.
    path = [sysconfig.get_path("stdlib"), *map(os.path.abspath, sys.path)]
    variables = {
        **environ,
        "PYTHONPATH": os.pathsep.join(path),
        _PARENT_VARIABLE: f"{os.getpid()} {orphan_signal:d}",
    }
    variables.pop("PYTHONOPTIMIZE", None)  # the node relies on its assertions
    variables.pop(systemd.SOCKET_VARIABLE, None)  # only the parent reports the unit's state
    with signals.held():  # the child inherits the mask
        return subprocess.Popen(
            [sys.executable, "-P", "-m", *module_and_flags],
            stdin=stdin,
            stdout=stdout,
            stderr=stderr,
            env=variables,
            start_new_session=True,  # Ctrl-C reaches only the parent
        )


def die_with_parent() -> None:
    """In a launched process, request the orphan signal, or send it if the parent is already dead.

    Only Linux supports the request, so other systems need repeated calls.
    """
    if _PARENT_VARIABLE in os.environ:
        parent, number = map(int, os.environ[_PARENT_VARIABLE].split())
        if sys.platform == "linux":
            ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(number), 0, 0, 0)
        if os.getppid() != parent:
            os.kill(os.getpid(), number)


def without_settings(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that do not configure a node or a client."""
    return {k: v for k, v in environ.items() if not k.startswith(("KVNODE_", "CONSUL_"))}
