"""``kvnode agent``: runs one node."""

import json
import os
import sys
from collections.abc import Sequence

from kvnode.cli.streams import write
from kvnode.common.process.imports import quick_imports
from kvnode.server.config import LoadedConfig, SettingError, load
from kvnode.server.config.flag_help import flags_help
from kvnode.server.config.invocation import Invocation

_HELP = """\
Usage: kvnode agent [FLAGS]

Run one node until SIGTERM or SIGINT. Each flag (--http-port) is also an environment variable
(KVNODE_HTTP_PORT) and a key in a --config-file (http_port). Consul's spelling (-http-port=8500) works too.

Examples:
  kvnode agent --dev
  kvnode agent --node-name n1 --data-dir /var/lib/kvnode --bootstrap-expect 3 \\
      --retry-join n1.example:8300 --retry-join n2.example:8300 --retry-join n3.example:8300
  kvnode agent --data-dir /data --bootstrap-expect 3 --client 0.0.0.0 \\
      --join-srv _raft._tcp.kvnode.default.svc.cluster.local

"""


def run(argv: Sequence[str], program: str = "kvnode") -> int:
    """Run a node with the settings from ``argv``, the environment and files. Return the exit code."""
    if any(word in ("-h", "--help", "-help") for word in argv):
        sys.stdout.write(_HELP + flags_help())
        return 0
    if not __debug__:
        # Assertions are the last defence against corrupting data (RC-75).
        sys.stderr.write("kvnode agent: cannot run under python -O, which removes assertions\n")
        return 2

    def read() -> LoadedConfig:
        return load(argv, os.environ, Invocation.of(program))

    try:
        loaded = read()
    except SettingError as error:
        sys.stderr.write(f"kvnode agent: {error}\n")
        return 2
    # This import is slow, and not needed for --help. structlog would use rich only for tracebacks.
    with quick_imports("rich"):
        from kvnode.server.agent.main import run_agent

    async def announce(*_: object) -> None:
        """Print the line for which Testcontainers and other test suites wait when they start Consul."""
        line = "==> Consul agent running!"
        if loaded.config.log_format == "json":
            line = json.dumps({"event": "consul_agent_running", "level": "info", "detail": line})
        write(f"{line}\n".encode())

    return run_agent(loaded, read, announce if loaded.config.stands_in_for_consul else None)
