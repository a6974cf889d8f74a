"""The threads in which the client works in the background."""

from __future__ import annotations

import subprocess
import sys

LATE_THREAD = """
import _thread, atexit, time

began = []
atexit.register(lambda: print(began))  # the last handler before the interpreter frees its threads

from kvnode.client.background import ThreadJob

def run_late(function, arguments):
    time.sleep(0.2)  # a busy machine
    began.append(True)
    function(*arguments)

async def work():
    pass

start = _thread.start_new_thread
_thread.start_new_thread = lambda *call: start(run_late, call)
ThreadJob(work)
"""


def test_exit_waits_until_a_new_thread_has_begun() -> None:
    """Otherwise the thread would use its freed state, which crashes the application."""
    done = subprocess.run(
        [sys.executable, "-c", LATE_THREAD], capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stdout, done.stderr) == (0, "[True]\n", "")
