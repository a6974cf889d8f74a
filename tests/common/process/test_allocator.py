"""Freed memory returns to the system."""

from tests.support.memory import measure_in_process, needs_glibc

pytestmark = needs_glibc

# Like a node's threads, these stay alive after their jobs.
THREADS = """
import threading
from kvnode.common.process.allocator import tuned_allocator
from tests.support.memory import private_kib

def job(size):
    len(b"x" * size)
    finished.wait()
    threading.Event().wait()

with tuned_allocator():
    before, finished = private_kib(), threading.Barrier(5)
    for _ in range(4):
        threading.Thread(target=job, args=(6 << 20,), daemon=True).start()
    finished.wait()
    print(private_kib() - before)
"""


def test_threads_do_not_keep_the_memory_of_their_jobs():
    assert measure_in_process(THREADS) < 3000, "KiB"
