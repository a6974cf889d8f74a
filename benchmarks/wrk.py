"""Runs wrk and validates its results."""

from __future__ import annotations

import json
import resource
import subprocess
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from benchmarks.processes import HarnessError
from benchmarks.workload import Replay

_SCRIPT = Path(__file__).with_name("replay.lua")
_MARK = "RESULT "
_REQUEST_TIMEOUT_S = 10
_RESPONSE_BYTES_SLACK = 16
"""Tolerance for the mean response size. Responses differ only in the digits of an index or revision."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WrkResult:
    """The result of one wrk run. Latencies are in microseconds, corrected by wrk for coordinated
    omission.
    """

    duration_us: int
    requests: int
    """Number of requests that received a response."""
    bytes: int
    """Total size of all responses, including headers."""
    sent: int
    bad: int
    """Number of responses that lack the proof string. Counted only in checked runs."""
    first_bad: str
    connect: int
    read: int
    write: int
    status: int
    """Number of responses with a status of 400 or above."""
    timeout: int
    mean_us: float
    p50_us: int
    p90_us: int
    p99_us: int
    p999_us: int
    max_us: int
    client_cpu_s: float = 0.0
    """CPU seconds used by wrk itself."""

    @property
    def per_s(self) -> float:
        return self.requests / (self.duration_us / 1e6)

    @property
    def answer_bytes(self) -> float:
        return self.bytes / self.requests if self.requests else 0.0


def parse_result(output: str) -> WrkResult:
    """Parse the result line that `replay.lua` prints.

    Raises:
        HarnessError: There is no result line, because wrk failed.
    """
    for line in reversed(output.splitlines()):
        if line.startswith(_MARK):
            return WrkResult(**json.loads(line.removeprefix(_MARK)))
    raise HarnessError(f"wrk printed no result:\n{output}")


def void_reason(result: WrkResult, connections: int, answer_bytes: float | None) -> str | None:
    """Return the reason why a run is void, or None if it is valid.

    Args:
        result: The result of the run.
        connections: The number of requests that may have been in flight when wrk stopped.
        answer_bytes: The mean response size in the checked run, or None for the checked run itself.
    """
    errors = {
        name: getattr(result, name)
        for name in ("bad", "connect", "read", "write", "status", "timeout")
        if getattr(result, name)
    }
    if errors:
        text = ", ".join(f"{name} {count}" for name, count in errors.items())
        return f"errors: {text} {result.first_bad}".rstrip()
    if not result.requests:
        return "no responses were received"
    lost = result.sent - result.requests
    if lost > connections:
        return f"{lost} requests received no response"
    if answer_bytes is not None and abs(result.answer_bytes - answer_bytes) > _RESPONSE_BYTES_SLACK:
        return f"mean response is {result.answer_bytes:.0f} bytes, expected {answer_bytes:.0f}"
    return None


def scratch_directory() -> Path | None:
    """Return a tmpfs directory for request files, or None to use the default temporary directory.

    Writeback of these files would otherwise compete with the systems' syncs on the disk under test.
    """
    shm = Path("/dev/shm")
    return shm if shm.is_dir() else None


def run_wrk(
    ports: Sequence[int], replay: Replay, *, connections: int, seconds: int, check: bool = False
) -> WrkResult:
    """Run wrk for ``seconds``, with one thread per port.

    Args:
        ports: Loopback HTTP ports, among which the connections are divided evenly.
        replay: The requests to send.
        connections: The total number of connections, a multiple of ``len(ports)``.
        seconds: The duration, at least 1.
        check: Whether to search every response body for ``replay.proof``, which slows wrk down.

    Raises:
        HarnessError: wrk failed or did not exit in time.
    """
    assert connections % len(ports) == 0
    assert seconds >= 1
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    with tempfile.NamedTemporaryFile(prefix="kvnode-bench-", dir=scratch_directory()) as file:
        file.write(replay.encode())
        file.flush()
        argv = [
            *("wrk", f"-t{len(ports)}", f"-c{connections}", f"-d{seconds}s", "--latency"),
            *(f"--timeout={_REQUEST_TIMEOUT_S}s", f"--script={_SCRIPT}"),
            *(f"http://127.0.0.1:{ports[0]}/", "--", file.name, replay.proof if check else ""),
            *(f"127.0.0.1 {port}" for port in ports),
        ]
        try:
            done = subprocess.run(
                argv, capture_output=True, text=True, timeout=seconds + 20, check=False
            )
        except subprocess.TimeoutExpired as error:
            raise HarnessError(f"wrk did not exit within {seconds + 20} s") from error
    if done.returncode:
        raise HarnessError(f"wrk exited with code {done.returncode}: {done.stdout}{done.stderr}")
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    cpu_s = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
    return replace(parse_result(done.stdout), client_cpu_s=round(cpu_s, 4))
