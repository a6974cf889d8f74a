"""Reads how long a thread had work but no core, because of other programs or a CPU limit."""

from pathlib import Path


def cpu_wait_s() -> float | None:
    """Return the calling thread's total time in the run queue, or None if the system does not report it."""
    try:
        return int(Path("/proc/thread-self/schedstat").read_text().split()[1]) / 1e9
    except OSError:
        return None
