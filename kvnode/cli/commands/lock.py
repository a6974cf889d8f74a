"""``kvnode lock``: run a command while holding a lock."""

import math
from typing import Annotated

import typer

from kvnode.cli.children.run_locked import LockedRun
from kvnode.cli.connection import ClusterAccess
from kvnode.cli.durations import duration_option


def lock(
    cluster: ClusterAccess,
    name: Annotated[str, typer.Argument(help="Prefix of the lock's keys, such as locks/backup.")],
    command: Annotated[
        list[str],
        typer.Argument(
            help="Command to run. A single argument is run by the shell; several are executed "
            "directly."
        ),
    ],
    limit: Annotated[
        int,
        typer.Option(
            "--limit", "-n", min=1, help="Maximum number of concurrent holders (a semaphore)."
        ),
    ] = 1,
    acquire_timeout: Annotated[
        float,
        duration_option(
            "--acquire-timeout",
            help="How long to wait if the lock is taken. 0 waits forever.",
        ),
    ] = 0,
    no_wait: Annotated[
        bool, typer.Option("--no-wait", help="Try once, and give up if the lock is taken.")
    ] = False,
    once_per: Annotated[
        float,
        duration_option(
            "--once-per",
            help="Give up if any host has started the command with this option within this time.",
        ),
    ] = 0,
    ttl: Annotated[
        float,
        duration_option(
            "--ttl",
            least=1,
            most=86_400,
            help="Session TTL. The lock is lost if the session is not renewed within this time.",
        ),
    ] = 15,
    lock_delay: Annotated[
        float,
        duration_option(
            "--lock-delay",
            most=60,
            help="How long the lock stays unavailable after its holder's session is invalidated.",
        ),
    ] = 15,
    label: Annotated[str, typer.Option("--label", help="Name of the session.")] = "",
    pass_stdin: Annotated[
        bool, typer.Option("--pass-stdin", help="Pass stdin to the command.")
    ] = False,
    keep_background: Annotated[
        bool,
        typer.Option(
            "--keep-background", help="Leave all background jobs running when the command exits."
        ),
    ] = False,
    verbose: Annotated[
        bool, typer.Option("--verbose", "-v", help="Print progress to stderr.")
    ] = False,
) -> None:
    """Acquire a lock, run a command and release the lock.

    When the lock is lost, or kvnode is killed or suspended, the command and its descendants get
    SIGTERM, and SIGKILL five seconds later (sooner with a --ttl or --lock-delay below 10 s). After a
    normal exit, jobs under nohup or setsid continue; others get five seconds to finish under the lock, and
    are then terminated. Signals are forwarded. The keys are those of consul lock, so the two exclude each
    other. The holders are named when it gives up, and while it waits on a terminal or with
    --verbose.

    The command gets KVNODE_LOCK_KEY, KVNODE_LOCK_SESSION and, without --limit,
    KVNODE_LOCK_FENCING_TOKEN, which is higher than that of every earlier holder. Exits with the
    command's exit code, with 128 + N if signal N terminated it, or with 1 if the lock was lost. If the
    command has not run, the code is 75 if that is left to another host, and 69 if the cluster is unavailable.

    Examples: kvnode lock locks/backup ./backup.sh · kvnode lock -n 3 locks/build -- make -j4
    · kvnode lock --no-wait --once-per 12h jobs/nightly ./nightly.sh
    """
    if no_wait and acquire_timeout:
        raise typer.BadParameter("--no-wait and --acquire-timeout exclude each other")
    code = LockedRun(
        cluster.client(),
        name,
        command,
        limit=limit,
        acquire_s=0 if no_wait else acquire_timeout or math.inf,
        once_per_s=once_per,
        ttl_s=ttl,
        lock_delay_s=lock_delay,
        label=label,
        pass_stdin=pass_stdin,
        keep_background=keep_background,
        verbose=verbose,
    ).run()
    raise typer.Exit(code)
