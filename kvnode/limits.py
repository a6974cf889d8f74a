"""Limits on the size of client input, declared in one place.

Each limit is checked before the work that it protects: before parsing, and before an entry is proposed.
Nothing is checked when an entry is applied, so stored data and logged entries are not affected by a limit
that was added later. Limits that an operator can configure are settings (``kvnode.config.settings``), and
limits on messages between nodes are in ``kvnode.bounds``.

To add a limit:

1. Declare it in the section of its area: ``TAGS: Final = Limit("catalog", "the number of tags", 1024)``.
   Choose a value above what real clients send, and use Consul's value if Consul has one.
2. Call ``TAGS.check(len(tags))``, or ``NAME.check_text(name)`` for a size in bytes. Both raise
   ``LimitError``, which is a ``ValueError``.
3. Run ``python -m kvnode.limits`` and paste the table into ``docs/limits.md``. A test compares the two.

This module imports nothing from kvnode, so every layer can use it.
"""

from __future__ import annotations

from typing import Final, NamedTuple

KIB: Final = 1024
MIB: Final = 1024 * KIB


class LimitError(ValueError):
    """Input exceeds a limit. The message states the actual size and the limit."""


class Limit(NamedTuple):
    """The maximum of one size or count."""

    area: str
    """Groups the limits in the manual."""
    subject: str
    """A singular noun phrase that starts the error message, such as "the number of tags"."""
    maximum: int
    unit: str = ""
    """``"bytes"``, ``"characters"``, or empty for a count."""

    def check(self, actual: int) -> None:
        """Raise ``LimitError`` if ``actual`` exceeds the maximum."""
        if actual > self.maximum:
            shown = f"{actual} {self.unit}".rstrip()
            raise LimitError(f"{self.subject} is {shown}; the limit is {self.shown()}")

    def check_text(self, text: str) -> None:
        """Raise ``LimitError`` if the UTF-8 encoding of ``text`` is longer than the maximum."""
        self.check(text_bytes(text))

    def shown(self) -> str:
        """Return the maximum with its unit, such as ``64 KiB``."""
        if self.unit == "bytes":
            for name, factor in (("MiB", MIB), ("KiB", KIB)):
                if self.maximum % factor == 0:
                    return f"{self.maximum // factor} {name}"
        return f"{self.maximum} {self.unit}".rstrip()


def text_bytes(text: str) -> int:
    """Return the length of a string in UTF-8. A lone surrogate counts as three bytes."""
    return len(text) if text.isascii() else len(text.encode("utf-8", "surrogatepass"))


# -- Catalog --------------------------------------------------------------------------------------

TAGS: Final = Limit("catalog", "the number of tags", 1024)

# -- Sessions -------------------------------------------------------------------------------------

SESSION_NAME: Final = Limit("sessions", "the name of a session", 4 * KIB, "bytes")

# -- ACLs and logins ------------------------------------------------------------------------------

# -- Snapshot archives ----------------------------------------------------------------------------

# -- Imported files -------------------------------------------------------------------------------

# -- The table in the manual ----------------------------------------------------------------------


def all_limits() -> list[Limit]:
    """Return the limits of this module in the order of their declaration."""
    return [value for value in globals().values() if isinstance(value, Limit)]


def as_markdown() -> str:
    """Return the table of limits for ``docs/limits.md``."""
    rows = [f"| {limit.area} | {limit.subject} | {limit.shown()} |" for limit in all_limits()]
    return "\n".join(["| Area | Input | Limit |", "|---|---|---:|", *rows])


if __name__ == "__main__":
    print(as_markdown())  # noqa: T201
