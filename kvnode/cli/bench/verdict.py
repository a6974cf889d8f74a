"""The type of a benchmark's conclusions."""

from typing import Literal, NamedTuple

State = Literal["passed", "failed", "warning", "unknown"]


class Verdict(NamedTuple):
    """A conclusion about a run or a comparison."""

    state: State
    text: str
    detail: str = ""
    """The limits of the conclusion, or advice."""
    is_fatal: bool = False
    """Whether the command exits with 1."""
    message: str = ""
    """Replaces ``text`` on standard error, where scripts match the wording."""

    def document(self) -> dict[str, str]:
        """Return the fields of the JSON output."""
        return {"state": self.state, "text": self.text, "detail": self.detail}
