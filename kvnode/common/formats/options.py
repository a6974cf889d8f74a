"""The choices that decide how an ambiguous file is read."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum


class AmbiguousInput(ValueError):
    """The file has several readings. The message names the option that chooses one."""


class Variables(StrEnum):
    """How to treat ``$NAME`` and ``${NAME}`` in a ``.env`` file."""

    keep = "keep"
    expand = "expand"


class IniDialect(StrEnum):
    """The two common readings of an ``.ini`` file."""

    python = "python"
    """Quotes, ``;`` and ``#`` are part of a value, and an indented line continues it."""
    php = "php"
    """Quotes and inline comments are removed, and indentation has no meaning."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadOptions:
    """The options of ``kvnode kv import``."""

    documents: str = ""
    """``all``, or document numbers such as ``1,3``."""
    variables: Variables | None = None
    environment: Mapping[str, str] = field(default_factory=dict)
    """The variables that ``Variables.expand`` uses if the file does not define them."""
    ini_dialect: IniDialect | None = None
    warn: Callable[[str], object] = lambda _message: None
    """Receives a message, without values, for each place that could also be read differently."""
    force: bool = False
    """Whether layers may spell one setting in two ways."""
    document_counts: list[int] | None = None
    """For several files, receives the number of documents of each. A single one is then always chosen."""

    def select[T](self, documents: Sequence[T]) -> Sequence[T]:
        """Return the chosen documents of a file, in the order in which they are merged.

        Raises:
            ValueError: There are several and none was chosen, or a chosen one does not exist.
        """
        choice = self.documents.strip().lower()
        if self.document_counts is not None:
            self.document_counts.append(len(documents))
        is_optional = not choice or self.document_counts is not None
        if choice == "all" or (is_optional and len(documents) <= 1):
            return documents
        if not choice:
            raise AmbiguousInput(
                f"the file has {len(documents)} documents; choose one with --document 1, or merge "
                "several with --document 1,2 or --document all"
            )
        numbered = {str(number): each for number, each in enumerate(documents, 1)}
        try:
            return [numbered[number.strip()] for number in choice.split(",")]
        except KeyError as error:
            raise ValueError(
                f"there is no document {error}; --document takes all, or numbers from 1 to "
                f"{len(documents)}"
            ) from None
