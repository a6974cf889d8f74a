"""Measures retained memory in a process of its own, where no other test allocates."""

import ctypes
import os
import platform
import subprocess
import sys
from pathlib import Path

import pytest

needs_glibc = pytest.mark.skipif(
    platform.libc_ver()[0] != "glibc", reason="the allocator is not glibc's"
)


def private_kib() -> int:
    """Return this process's private memory, after returning its free pages as a node does."""
    ctypes.CDLL(None).malloc_trim(0)
    return private_kib_of(os.getpid())


def private_kib_of(pid: int) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().partition("RssAnon:")[2].split()[0])


def measure_in_process(script: str, *arguments: str) -> int:
    """Run a Python script with this process's import path, and return the number that it prints last."""
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)}
    output = subprocess.check_output([sys.executable, "-c", script, *arguments], env=environment)
    return int(output.splitlines()[-1])
