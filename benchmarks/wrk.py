"""Generates HTTP load with wrk."""

import json
import signal
import subprocess
import tempfile
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from benchmarks.processes import HarnessError
from benchmarks.stats import Throughput

_SCRIPT = Path(__file__).with_name("replay.lua")
_MARK = "RESULT "
_REQUEST_TIMEOUT_S = 10
_SETUP_S = 20
"""wrk gives up this long after the measurement should have ended."""
_SCRATCH = Path("/dev/shm")
"""Writeback of the request files would compete with the systems' syncs if they were on disk."""


def _result_in(output: str) -> Any:
    _, found, line = output.rpartition(_MARK)
    if not found:
        raise HarnessError(f"wrk printed no result: {output}")
    return json.loads(line)


def parse_result(output: str, connections: int) -> Throughput:
    """Parse the result line that `replay.lua` prints.

    Raises:
        HarnessError: wrk failed, or a request did not succeed.
    """
    result = _result_in(output)
    if result["bad"]:
        raise HarnessError(f"{result['bad']} unexpected responses, such as {result['first_bad']}")
    if result["socket_errors"]:
        raise HarnessError(f"{result['socket_errors']} socket errors or timeouts")
    if not result["seconds"]:
        raise HarnessError("the server stopped responding, or did not accept all connections")
    # wrk silently reconnects when a server closes the connection without responding.
    if result["in_flight"] > connections:
        raise HarnessError(f"{result['in_flight']} requests received no response")
    return Throughput(*(result[name] for name in Throughput._fields))


def run_wrk(
    url: str,
    requests: Iterable[bytes],
    proof: str,
    *,
    connections: int,
    seconds: float,
    on_start: Callable[[], None] = lambda: None,
) -> Throughput:
    """Send ``requests`` in a loop for ``seconds``, and search every response body for a line of ``proof``.

    The measurement begins, and ``on_start`` is called, when all connections are established.

    Raises:
        HarnessError: wrk failed, or a request did not succeed.
    """
    output = _replay(url, requests, proof, connections, connections, seconds, on_start)
    return parse_result(output, connections)


def flood(
    url: str,
    requests: Iterable[bytes],
    *,
    connections: int,
    seconds: float,
    on_start: Callable[[], None],
) -> float:
    """Overload a server, and return its responses with status 200 per second. Errors are tolerated.

    The measurement begins, and ``on_start`` is called, after the first few responses.
    """
    result = _result_in(_replay(url, requests, "", connections, 1, seconds, on_start))
    return float(max(0, result["responses"] - result["bad"]) / (result["seconds"] or seconds))


def _replay(
    url: str,
    requests: Iterable[bytes],
    proof: str,
    connections: int,
    awaited: int,
    seconds: float,
    on_start: Callable[[], None],
) -> str:
    """Run `replay.lua`, which starts its clock when ``awaited`` connections are busy. Return its output."""
    with tempfile.NamedTemporaryFile(dir=_SCRATCH if _SCRATCH.is_dir() else None) as file:
        file.writelines(b"%d\n%b" % (len(request), request) for request in requests)
        file.flush()
        argv = [
            *("wrk", "-t1", f"-c{connections}", f"-d{round(seconds) + _SETUP_S}s"),
            *(f"--script={_SCRIPT}", f"--timeout={_REQUEST_TIMEOUT_S}s", url),
            *("--", file.name, proof, str(awaited), str(seconds)),
        ]
        output = ""
        with subprocess.Popen(
            argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        ) as wrk:
            try:
                for line in wrk.stdout or ():
                    output += line
                    if line == "STARTED\n":
                        on_start()
                    elif line == "STOPPED\n":
                        wrk.send_signal(
                            signal.SIGINT
                        )  # wakes wrk's main thread, which then reports
            finally:
                wrk.kill()
    return output
