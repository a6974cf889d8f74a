"""Findings: mistakes of clients that a node has noticed, for ``kvnode status`` and the web UI.

Those need only ``operator:read``. A finding therefore keeps the ID or key that it is about apart from its
text, and the node that serves the reader inserts it if the reader's token may read it.
"""

import asyncio
import json
from collections import defaultdict
from typing import Final, NamedTuple

import structlog

from kvnode.common.net.documents.nodes import CountedFinding
from kvnode.common.scheduling.expiring import ExpiringMap

LIFETIME_S: Final = 600.0
PER_KIND_MAX: Final = 10
SUBJECT: Final = "<subject>"
_SHOWN_CHARACTERS_MAX: Final = 200

_LOG: Final = structlog.get_logger("kvnode.catalog")


class Finding(NamedTuple):
    """A mistake and its remedy."""

    kind: str
    """Each kind has its own limit, so that a frequent one does not evict the others."""
    text: str
    """One line of ASCII, in which ``SUBJECT`` stands for ``subject``."""
    subject: str = ""
    """The result of ``quoted``."""
    resource: str = ""
    name: bytes = b""
    """Seeing the subject requires read access to this name of ``resource``."""
    threshold: int = 1
    """The number of occurrences, on all nodes together, from which the finding is shown."""

    def message(self, *, is_readable: bool = True) -> str:
        """Return the text with its subject, or with a note that the subject is hidden."""
        return self.text.replace(SUBJECT, self.subject if is_readable else "(hidden by ACLs)")


def quoted(name: str) -> str:
    """Return a client's string as a short ASCII literal, which is safe in a header and on a terminal."""
    suffix = "..." if len(name) > _SHOWN_CHARACTERS_MAX else ""
    return json.dumps(name[:_SHOWN_CHARACTERS_MAX] + suffix)


class Findings:
    """The recent findings of one node."""

    def __init__(self) -> None:
        self._by_kind: defaultdict[str, ExpiringMap[tuple[Finding, int]]] = defaultdict(
            lambda: ExpiringMap(asyncio.get_running_loop().time, PER_KIND_MAX)
        )

    def note(self, finding: Finding, lifetime_s: float = LIFETIME_S) -> None:
        """Count an occurrence. The finding expires ``lifetime_s`` after its last one."""
        recent = self._by_kind[finding.kind]
        _, count = recent.get(finding) or (finding, 0)
        if not count and len(recent.values()) < PER_KIND_MAX:
            _LOG.warning("client_misconfigured", kind=finding.kind, finding=finding.message())
        recent.put(finding, (finding, count + 1), lifetime_s)

    def report(self) -> tuple[CountedFinding, ...]:
        """Return the count and the fields of each current finding, as peers receive them."""
        return tuple(
            CountedFinding(count, *finding)
            for recent in self._by_kind.values()
            for finding, count in recent.values()
        )
