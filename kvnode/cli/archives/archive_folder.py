"""Names the archives in an S3 folder, and decides which one to restore and which ones to delete.

Several clusters may share a folder, so a name can include the archive's source: ``kvnode-TIME.SOURCE.snap``.
An *anonymous* archive, ``kvnode-TIME.snap``, could be from any cluster. Releases up to 0.9.0 may have left an
anonymous *copy* of a source's newest archive, which is recognized by its equal time and size.
"""

import re
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from itertools import groupby
from typing import Final, NamedTuple

PREFIX: Final = "kvnode-"
_SOURCE: Final = r"[A-Za-z0-9][A-Za-z0-9._-]{0,127}"
_NAME: Final = re.compile(rf"{PREFIX}([0-9]{{8}}T[0-9]{{6}}Z)(?:\.({_SOURCE}))?\.snap")
_TIME: Final = "%Y%m%dT%H%M%SZ"
_DAYS_MAX: Final = 365_000
"""Caps ``--keep-days``, so that the cutoff stays within the range of ``datetime``."""

is_source_name: Final = re.compile(_SOURCE).fullmatch


class Archive(NamedTuple):
    """An archive in a folder. Its source is empty if it is anonymous."""

    time: str
    source: str = ""

    @property
    def name(self) -> str:
        """The name of the object in the folder."""
        return f"{PREFIX}{self.time}{'.' * bool(self.source)}{self.source}.snap"


def timestamp(days_ago: int = 0, now: datetime | None = None) -> str:
    """Return a time in the format of ``Archive.time``, which sorts chronologically."""
    return ((now or datetime.now(UTC)) - timedelta(days=min(days_ago, _DAYS_MAX))).strftime(_TIME)


class ArchiveFolder:
    """The listing of a folder. Objects whose names do not follow kvnode's pattern are ignored."""

    def __init__(self, sizes: Mapping[str, int], modified: datetime | None = None) -> None:
        """``modified`` is the time of the latest upload, by the object store's clock."""
        self._modified = modified
        found = {
            Archive(match[1], match[2] or ""): size
            for name, size in sizes.items()
            if (match := _NAME.fullmatch(name))
        }
        self._copies = {
            Archive(archive.time): archive.source
            for archive, size in found.items()
            if archive.source and found.get(Archive(archive.time)) == size
        }
        self._archives = sorted(found.keys() - self._copies.keys())

    def newest(self, source: str) -> Archive:
        """Return the newest archive of a source, or of the only cluster if ``source`` is empty.

        ``source`` may omit the parts after a dot, if the remainder is unambiguous.

        Raises:
            ValueError: There is no such archive, or it could be another cluster's.
        """
        known = sorted({archive.source for archive in self._archives} - {""})
        matches = [each for each in known if not source or each.startswith(f"{source}.")]
        matches = [source] if source in known else matches
        if len(matches) > 1:
            raise ValueError(
                f"it has archives of several clusters: {', '.join(matches)}; select one with --source"
            )
        if source and not matches:
            raise ValueError(f"no archive of {source} found; sources: {', '.join(known) or 'none'}")
        candidates = [each for each in self._archives if each.source in ("", *matches)]
        if not candidates:
            raise ValueError("no archive found")
        newest = candidates[-1]
        if matches and not newest.source:
            named = max(each for each in candidates if each.source)
            raise ValueError(
                f"{newest.name} is newer than {named.name}, but may be from another cluster; "
                "add one of these names to the address"
            )
        if not source and len(_writers(candidates)) > 2:
            raise ValueError(
                f"it has archives of {newest.source} and of an unnamed cluster; select the former "
                "with --source, or add an archive's name to the address"
            )
        return newest

    def expired(self, saved: Archive, *, keep: int, days: int) -> list[Archive]:
        """Return the archives to delete after a save. They include neither ``saved`` nor other sources'.

        After a clock error, other archives may have later names than the one just saved.

        Anonymous archives count as the source's own if the folder shows no sign of a second cluster. That
        is decided from the source's second archive on, so that a second cluster had the time to save one.

        Args:
            saved: The archive that was just saved.
            keep: The number of archives to retain, including that one. 0 means no limit.
            days: The maximum age according to an archive's name. 0 means no limit.
        """
        own = [each for each in self._archives if each.source == saved.source]
        if len(own) > 1 and _writers(self._archives) == ["", saved.source]:
            own = self._archives
        others = [each for each in own if each != saved]
        # An archive must be too old by both clocks, so that one wrong clock deletes nothing (RC-83).
        limit = min(timestamp(days), timestamp(days, self._modified)) if days else ""
        surplus = len(others) - keep + 1 if keep else 0
        return [each for index, each in enumerate(others) if index < surplus or each.time < limit]

    def replaced_copies(self, saved: Archive) -> list[Archive]:
        """Return the copies of the source's archives other than ``saved``."""
        return sorted(
            copy
            for copy, source in self._copies.items()
            if source == saved.source and copy.time != saved.time
        )


def _writers(archives: list[Archive]) -> list[str]:
    """Return the sources in the order in which they saved, without consecutive repeats."""
    return [source for source, _ in groupby(archive.source for archive in archives)]
