"""Opens identity files, with a worker that needs no thread."""

from collections.abc import Callable
from itertools import count

from kvnode.errors import KvnodeError
from kvnode.server.replication.disk.identity import OpenedIdentity, new_run, open_identity
from kvnode.server.replication.disk.identity_store import IdentityFile
from kvnode.server.replication.ports import Done
from tests.support.disk import SimDisk


def opened(
    disk: SimDisk,
    name: str = "n-0",
    ids: Callable[[], str] | None = None,
    runs: Callable[[], int] | None = None,
) -> OpenedIdentity:
    numbers = count(1)
    return open_identity(disk, "/d", name, ids or (lambda: f"id-{next(numbers)}"), runs or new_run)


class InlineWorker:
    """A worker that runs its queued jobs when the test calls ``run``."""

    def __init__(self) -> None:
        self.jobs: list[Callable[[], None]] = []

    def submit[T](self, job: Callable[[], T], done: Done[T]) -> None:
        def run() -> None:
            try:
                value = job()
            except KvnodeError as error:
                done(None, error)
            else:
                done(value, None)

        self.jobs.append(run)

    def run(self) -> None:
        jobs, self.jobs = self.jobs, []
        for job in jobs:
            job()


def store(disk: SimDisk) -> tuple[IdentityFile, InlineWorker]:
    worker = InlineWorker()
    return IdentityFile(disk, "/d", opened(disk).identity, worker), worker
