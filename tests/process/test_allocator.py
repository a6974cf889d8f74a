"""Freed memory returns to the system."""

from __future__ import annotations

import platform
import subprocess
import sys

import pytest

pytestmark = pytest.mark.skipif(
    platform.libc_ver()[0] != "glibc", reason="the allocator is not glibc's"
)

# Like a node's threads, these stay alive after their jobs.
THREADS = """
import ctypes, pathlib, re, threading
from kvnode.process.allocator import tuned_allocator

def private_mib():
    return int(re.search(r"RssAnon:\\s+(\\d+)", pathlib.Path("/proc/self/status").read_text())[1]) >> 10

def job(size):
    len(b"x" * size)
    finished.wait()
    threading.Event().wait()

with tuned_allocator():
    before, finished = private_mib(), threading.Barrier(5)
    for _ in range(4):
        threading.Thread(target=job, args=(6 << 20,), daemon=True).start()
    finished.wait()
    ctypes.CDLL(None).malloc_trim(0)
    print(private_mib() - before)
"""


def test_threads_do_not_keep_the_memory_of_their_jobs():
    assert int(subprocess.check_output([sys.executable, "-c", THREADS])) < 4
