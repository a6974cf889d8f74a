"""The methods of ``KvnodeClient`` that list writes, compare sets of keys and apply the difference."""

from __future__ import annotations  # otherwise inspect.signature fails on the lazy imports

from collections.abc import Iterable
from os import PathLike
from typing import TYPE_CHECKING

from kvnode.client.durations import Moment, moment_parameter
from kvnode.client.network.requester import Requester

if TYPE_CHECKING:  # most applications never need these modules
    from kvnode.client.applying import Applied, Progress
    from kvnode.client.differences import OnConflict, Plan, Source
    from kvnode.client.write_log import WriteLog


class Undo:
    """The base class of ``KvnodeClient`` with these methods. Only the ``apply`` methods write keys."""

    requester: Requester

    async def log(
        self,
        prefix: str = "",
        *,
        since: Moment | None = None,
        limit: int = 100,
        until: Moment | None = None,
        author: str = "",
        kind: str = "",
        fold: bool = False,
    ) -> WriteLog:
        """Return up to ``limit`` recent writes under a prefix, and the history's reach. Requires kvnode.

        Args:
            prefix: The key prefix.
            since: List only later writes: an index, a ``datetime``, or a ``timedelta`` before now.
            limit: The maximum number of rows.
            until: List only the writes up to this index or time.
            author: A person's name, or the start of an accessor ID.
            kind: ``create``, ``change``, ``delete`` or an operation such as ``move``, or several with commas.
            fold: Merge repetitive writes, such as heartbeats, into the row of the newest one.
        """
        from kvnode.client.write_log import read_log

        filters = {
            "until": None if until is None else moment_parameter(until),
            "author": author or None,
            "kind": kind or None,
        }
        return await read_log(self.requester, prefix, since, limit, filters=filters, fold=fold)

    async def source(self, prefix: str = "", *, as_of: Moment | None = None) -> Source:
        """Read the keys under a prefix, now or in the past, for ``compare`` or ``plan``."""
        from kvnode.client.planning.sources import read_source

        return await read_source(self.requester, prefix, as_of)

    async def plan(
        self, source: Source, prefix: str, *, prune: bool = False, exclude: Iterable[str] = ()
    ) -> Plan:
        """Plan the changes that give a prefix the keys of a source, which may be from another cluster.

        ``prune`` also deletes the keys that the source is known not to have. ``exclude`` has keys and folders
        to leave alone: relative names, full names in the source or the target, or patterns such as ``*.key``.
        """
        from kvnode.client.planning.planner import plan_import

        excluded = [exclude] if isinstance(exclude, str) else exclude
        return await plan_import(self.requester, source, prefix, prune=prune, exclude=excluded)

    async def save_plan(self, plan: Plan, path: str | PathLike[str], *, force: bool = False) -> str:
        """Save a result of ``plan`` in a file that only its owner can read. Return its ID. Requires kvnode.

        Raises:
            DoubtfulChange: The plan has ``doubts``, and ``force`` is False.
            BadPlan: The plan is too large to be atomic, or sets a TTL.
            ValueTooLarge: It would exceed a quota.
        """
        from kvnode.client.promoting import save_plan

        if not force:
            plan.check()
        return (await save_plan(self.requester, plan, path)).id

    async def apply_saved(self, path: str | PathLike[str], *, force: bool = False) -> Applied:
        """Apply a file from ``save_plan`` or ``kvnode kv import --out`` atomically. Requires kvnode.

        If all changes are already in place, nothing is written, so repeat the call after a timeout.

        Raises:
            StalePlan: The target has changed since the plan.
            DoubtfulChange: The history cannot show that it has not, and ``force`` is False.
            BadPlan: The file was edited or truncated, or is for another cluster.
        """
        from kvnode.client.planning.saved import SavedPlan
        from kvnode.client.promoting import SavedPlanWriter

        return await SavedPlanWriter(self.requester, SavedPlan.read(path), force=force).run()

    async def plan_roll_back(
        self, prefix: str, as_of: Moment, *, exclude: Iterable[str] = ()
    ) -> Plan:
        """Plan the changes that make a prefix what it was at an index or a time. Requires kvnode.

        ``exclude`` has keys and folders to leave alone, as for ``plan``.

        Raises:
            Compacted: The history does not reach back that far.
        """
        from kvnode.client.planning.reverting import RevertPlanner

        excluded = [exclude] if isinstance(exclude, str) else list(exclude)
        return await RevertPlanner(self.requester, prefix).plan_roll_back(as_of, excluded)

    async def plan_undo(
        self, writes: int | range | Iterable[int | range], prefix: str = ""
    ) -> Plan:
        """Plan the changes that revert writes, given by their indexes, and keep later ones. Requires kvnode.

        A key that another write has changed since is a conflict. Keys outside ``prefix`` are ignored.

        Raises:
            Compacted: The history does not have one of the writes.
        """
        from kvnode.client.planning.reverting import RevertPlanner

        planner = RevertPlanner(self.requester, prefix)
        return await planner.plan_undo([writes] if isinstance(writes, int | range) else writes)

    async def apply(
        self,
        plan: Plan,
        *,
        on_conflict: OnConflict = "fail",
        progress: Progress | None = None,
        force: bool = False,
    ) -> Applied:
        """Apply a plan with compare-and-set, and return the effect. Locks and held keys are skipped.

            await client.apply(await client.plan_undo(4711))

        Up to 5,000 keys or 4 MiB are written atomically, or 128 keys on Consul. A larger plan takes several
        writes; to resume it after an error, plan it again. TTLs start anew.

        Args:
            plan: The changes.
            on_conflict: What to do with the plan's conflicts, and with keys that have changed since it was
                made: ``fail``, ``skip`` or ``overwrite``. The latter keys are never deleted.
            progress: If the plan takes several writes, this is called before the first and after each,
                with the effect so far and the number of keys that are left.
            force: Apply the plan despite its ``doubts``.

        Raises:
            DoubtfulChange: The plan has ``doubts``. Nothing was written.
            Conflict: Keys have changed. Nothing was written, except what ``progress`` has reported.
        """
        from kvnode.client.applying import PlanWriter

        return await PlanWriter(self.requester, plan, on_conflict, progress, force=force).run()
