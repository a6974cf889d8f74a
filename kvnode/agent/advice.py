"""What an operator can do about an error that stopped the node."""

from __future__ import annotations

import errno
import os

from kvnode.config import Config
from kvnode.errors import (
    ClusterReplaced,
    CorruptLog,
    DirectoryInUse,
    DirectoryTooNew,
    DiskFailed,
    DiskFull,
    ForeignDirectory,
    MustStop,
    RecoveryUnfinished,
    Removed,
    VersionTooOld,
)


def _is_forbidden(error: MustStop) -> bool:
    """Whether the process lacks a permission, so that nothing is wrong with the disk."""
    cause = error.__cause__
    return isinstance(cause, OSError) and cause.errno in (errno.EACCES, errno.EPERM, errno.EROFS)


def advice(error: MustStop, config: Config) -> str:
    """Tell the operator what to do about an error that stopped the node."""
    match error:
        case DiskFull():
            return (
                f"make room on the volume of {config.data_dir}, or give it a larger one. A node that was "
                "running waits for that, else start it again: what it had confirmed is read back and checked"
            )
        case DiskFailed() if _is_forbidden(error):
            return (
                f"let user {os.geteuid()} and group {os.getegid()} read and write everything in "
                f"{config.data_dir} (chown -R; in Kubernetes securityContext.fsGroup, on NFS the owner of "
                "the exported folder), and mount it writable; then start the node again"
            )
        case DiskFailed():
            return (
                f"check the volume of {config.data_dir} (space, kernel log), then start the node again: "
                "what it had confirmed is read back and checked"
            )
        case CorruptLog():
            return (
                "while the other nodes have a leader: start this node with --heal-corruption; it sets its "
                f"data aside inside {config.data_dir}, joins as a new member and copies them anew. "
                "Otherwise keep the files: they may be all there is"
            )
        case DirectoryInUse():
            return f"stop the other process, or give this one a --data-dir other than {config.data_dir}"
        case DirectoryTooNew() | VersionTooOld():
            return (
                "start the version of kvnode here that the other nodes run: the cluster uses what this one "
                "does not understand, and there is no way back"
            )
        case ForeignDirectory():
            return "give the directory's own --node-name, or another --data-dir"
        case ClusterReplaced():
            return (
                f"to join the recovered cluster, move the contents of {config.data_dir} elsewhere (in "
                "Kubernetes: delete the pod's volume claim) and start the node again. They may hold writes "
                "that the recovered cluster lacks: see docs/operations/disaster-recovery.md"
            )
        case RecoveryUnfinished():
            return f"run kvnode operator recover --data-dir {config.data_dir} again, then start the node"
        case Removed():
            return "nothing to do: started again, it sets its data aside and joins as a new member"
        case _:
            return (
                f"this is a fault in kvnode: keep the logs and a copy of {config.data_dir} for a report; "
                "the node may be started again"
            )
