"""Runs a node with patches that decide a race.

Usage: ``python -m tests.server.agent.patched_node <patch>,… agent …``
"""

import fcntl
import sys
from unittest import mock

from kvnode.cli.main import main
from kvnode.server.agent.startup import copy_check
from kvnode.server.agent.tasks import takeover
from kvnode.server.replication.disk.lock import DirectoryLock

_NEVER_S = 3600

PATCHES = {
    "host_local_locks": mock.patch.object(fcntl, "flock", return_value=None),
    "no_periodic_search": mock.patch.object(copy_check, "RETRY_S", _NEVER_S),
    "no_epoch_check": mock.patch.object(DirectoryLock, "check"),
    "no_epoch_watch": mock.patch.object(takeover, "WATCH_S", _NEVER_S),
}

if __name__ == "__main__":
    for name in sys.argv.pop(1).split(","):
        PATCHES[name].start()
    main()
