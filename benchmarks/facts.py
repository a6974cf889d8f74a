"""Collects the hardware and software details needed to interpret benchmark results."""

import os
import platform
import subprocess
import tempfile
import time
from collections.abc import Mapping
from pathlib import Path
from statistics import median, quantiles
from typing import Any

from benchmarks.systems import ROOT

_BLOCK = 4096


def parse_mountinfo(text: str, path: str) -> tuple[str, str]:
    """Return the file system type and device of the mount that contains ``path``, an absolute real
    path.

    ``text`` is the content of ``/proc/self/mountinfo``. The longest mount point wins; on a tie, the
    later one.
    """
    best, found = -1, ("unknown", "unknown")
    for line in text.splitlines():
        left, _, right = line.partition(" - ")
        mount_point = left.split()[4].encode().decode("unicode_escape")
        holds = path == mount_point or path.startswith(mount_point.rstrip("/") + "/")
        if holds and len(mount_point) >= best:
            kind, device = right.split()[:2]
            best, found = len(mount_point), (kind, device)
    return found


def probe_fdatasync_ms(
    directory: Path, count: int = 200, seconds_max: float = 3.0
) -> Mapping[str, float]:
    """Return the p50 and p99 latency, in milliseconds, of writing 4 KiB to a preallocated file and
    syncing it.

    This is a lower bound on write latency, because every acknowledged write waits for a sync on the
    leader and on a follower. The probe stops after ``count`` writes or ``seconds_max``, whichever comes
    first.
    """
    took: list[float] = []
    descriptor, path = tempfile.mkstemp(prefix="fdatasync-", dir=directory)
    try:
        os.posix_fallocate(descriptor, 0, count * _BLOCK)
        os.fsync(descriptor)
        ends = time.monotonic() + seconds_max
        for number in range(count):
            started = time.perf_counter()
            os.pwrite(descriptor, b"k" * _BLOCK, number * _BLOCK)
            os.fdatasync(descriptor)
            took.append((time.perf_counter() - started) * 1e3)
            if time.monotonic() > ends and len(took) > 1:
                break
    finally:
        os.close(descriptor)
        Path(path).unlink()
    return {"p50": round(median(took), 3), "p99": round(quantiles(took, n=100)[98], 3)}


def _line(path: str, prefix: str) -> str:
    for line in Path(path).read_text().splitlines():
        if line.startswith(prefix):
            return line.partition(":")[2].strip()
    return "unknown"


def _output(*argv: str) -> str:
    try:
        done = subprocess.run(
            argv, capture_output=True, text=True, timeout=10, cwd=ROOT, check=False
        )
    except OSError, subprocess.TimeoutExpired:
        return "unknown"
    lines = (done.stdout or done.stderr).strip().splitlines()
    return lines[0] if lines else "unknown"


def gather(directory: Path, versions: Mapping[str, str]) -> dict[str, Any]:
    """Return the machine's details. ``directory`` is where the systems store their data."""
    kind, device = parse_mountinfo(
        Path("/proc/self/mountinfo").read_text(), str(directory.resolve())
    )
    return {
        "cores": len(os.sched_getaffinity(0)),
        "processor": _line("/proc/cpuinfo", "model name"),
        "kernel": platform.release(),
        "python": platform.python_version(),
        "file_system": kind,
        "device": device,
        "fdatasync_ms": probe_fdatasync_ms(directory),
        "versions": {
            **versions,
            "wrk": _output("wrk", "-v").removeprefix("wrk ").partition(" [")[0],
        },
        "commit": _output("git", "describe", "--always", "--dirty", "--exclude=*"),
    }
