"""``consul lock``.

Releases ran ``kvnode lock`` under this name, which executes several arguments directly and exits with the
command's code. That still holds unless the line has a flag that only Consul has, because a script that checks
the exit code must not take a failed command for a successful one.
"""

import math
import shutil
from typing import Final

from kvnode.cli.children.run_locked import NOT_HELD, LockedRun
from kvnode.cli.consul.api import Api
from kvnode.cli.consul.flags import ConsulCommand, Line, names_of
from kvnode.cli.streams import print_message
from kvnode.errors import BadRequest

_CONSUL_FLAGS: Final = "child-exit-code monitor-retry= name= shell try="
_KVNODE_FLAGS: Final = "acquire-timeout= keep-background label= limit= lock-delay= ttl= v"
"""They can be combined with Consul's, so that adding one does not change the meaning of ``-timeout``."""
_CHILD_FAILED: Final = 2
_REQUEST_TIMEOUT_S: Final = 30.0


def _lock(line: Line) -> int:
    if len(line.arguments) < 2:
        raise BadRequest("a key prefix and a command are required")
    prefix, *words = line.arguments
    has_consul_flag = line.has_any(names_of(_CONSUL_FLAGS.split()))
    has_kvnode_flag = words[0] == "--" or line.has_any(names_of(_KVNODE_FLAGS.split()))
    is_for_consul = has_consul_flag and not has_kvnode_flag
    acquire_s, request_s = line.seconds("timeout"), 0.0
    lacks_unit = line.text("timeout")[-1:].isdigit()  # Consul requires one
    if lacks_unit or (line.has_two_dashes("timeout") and not is_for_consul):
        acquire_s, request_s = 0, acquire_s
    shell = line.is_on("shell", default=True)
    if shell and (is_for_consul or not (has_kvnode_flag or shutil.which(words[0]))):
        words = [" ".join(words)]
    limit = line.number("n", line.number("limit", 1))
    if not limit:
        raise BadRequest("-n must be at least 1")
    reports_failure = line.is_on("child-exit-code")

    def exit_code(returned: int) -> int:
        if reports_failure:
            return _CHILD_FAILED if returned else 0
        if returned and is_for_consul:
            print_message(f"kvnode: the command exited with {returned}; see -child-exit-code")
            return 0
        return returned

    return LockedRun(
        Api(line, request_s or _REQUEST_TIMEOUT_S).cluster.client(),
        prefix.removeprefix("/"),
        words,
        limit=limit,
        acquire_s=acquire_s or line.seconds("try") or line.seconds("acquire-timeout") or math.inf,
        ttl_s=line.seconds("ttl", 15, least=1),
        lock_delay_s=line.seconds("lock-delay", 15),
        label=line.text("name") or line.text("label"),
        pass_stdin=line.is_on("pass-stdin"),
        keep_background=line.is_on("keep-background"),
        verbose=line.is_on("verbose") or line.is_on("v"),
        shell=shell,
        exit_code=exit_code,
        failure_code=lambda _code: NOT_HELD,
    ).run()


COMMANDS: Final = {
    "lock": ConsulCommand(
        _lock, f"n= pass-stdin verbose {_CONSUL_FLAGS} {_KVNODE_FLAGS}", "PREFIX COMMAND..."
    )
}
