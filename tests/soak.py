"""Explores new seeds: half of the time in the simulator, and half in the soak and property tests.

The test files run in random order, each with a new seed. The last one finishes even if the time is up.
"""

import argparse
import random
import shlex
import subprocess
import sys
import time
from itertools import cycle

from tests import soak_files
from tests.suites.simulation import soak as simulator


def run_files(minutes: float) -> int:
    """Run test files until the time is up or one fails, and return the exit code."""
    deadline = time.monotonic() + 60 * minutes
    files = soak_files.list_files(sys.executable)
    random.shuffle(files)
    for number, file in enumerate(cycle(files), 1):
        command = soak_files.file_command(sys.executable, file, random.randrange(10**9))
        print(f"{file} ({number} of {len(files)})", flush=True)
        if subprocess.call(command):
            print(f"To replay the failure, run: {shlex.join(command)}", file=sys.stderr)
            return 1
        if time.monotonic() >= deadline:
            break
    return 0


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=60.0, help="duration of the run")
    half = parser.parse_args().minutes / 2
    sys.exit(simulator.main([f"--minutes={half}"]) or run_files(half))
