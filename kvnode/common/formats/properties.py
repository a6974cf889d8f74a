"""Java's ``.properties`` files. Names are not split: ``spring.datasource.url`` is one key."""

import re
from collections.abc import Sequence
from typing import Final

from kvnode.common.formats.items import Item, text_item
from kvnode.common.formats.names import escape, unescape
from kvnode.common.formats.options import ReadOptions

_SEPARATOR: Final = re.compile(r"[#!]---\s*")
_PROFILE: Final = re.compile(
    r"^[ \t]*spring\.(config\.activate\.|profiles[ \t]*[=:])", re.MULTILINE
)
_ASSIGNMENT: Final = re.compile(r"[ \t\f]*+(?:\\.|[^\\\s=:])++[ \t\f]*+[=:]")


def load(text: str, options: ReadOptions, *, require_separator: bool = False) -> list[Item]:
    """Parse properties as Java does. If a name repeats, the last one wins.

    Args:
        text: The file, in which Spring's ``#---`` separates documents.
        options: Selects the documents.
        require_separator: Reject a line without ``=`` or ``:``. Otherwise almost any text is valid.

    Raises:
        ValueError: An escape is invalid, or documents conflict and none was chosen.
    """
    import javaproperties

    lines = text.split("\n")
    has_profiles = _PROFILE.search(text) is not None
    documents: list[dict[str, str]] = [{}]
    at = 0
    try:
        for element in javaproperties.parse(text):
            if isinstance(element, javaproperties.KeyValue):
                if require_separator and not _ASSIGNMENT.match(element.source):
                    raise ValueError(f"line {at + 1} is not a name followed by = or :")
                documents[-1][escape(element.key, is_last=True)] = element.value
            elif _SEPARATOR.fullmatch(element.source) and (
                has_profiles or _stands_alone(lines, at)
            ):
                documents.append({})
            at += element.source.count("\n")
    except javaproperties.InvalidUEscapeError:
        raise ValueError(
            rf"line {at + 1}: \u is not followed by four hexadecimal digits; write a backslash as \\"
        ) from None
    documents = [document for document in documents if document]
    if len(documents) > 1 and not options.documents:
        merged = {name: value for document in documents for name, value in document.items()}
        if all(document.items() <= merged.items() for document in documents):
            options.warn(f"{len(documents)} documents were merged; choose with --document")
            documents = [merged]
    chosen = options.select(documents)
    # As in Spring, a later document replaces a list as a whole.
    last = {_list_name(name): at for at, document in enumerate(chosen) for name in document}
    return [
        text_item(name, value)
        for at, document in enumerate(chosen)
        for name, value in document.items()
        if last[_list_name(name)] == at
    ]


def _list_name(name: str) -> str:
    """Return ``hosts`` for ``hosts[0].port``, and any other name unchanged."""
    return re.split(r"\[\d+\]", name, maxsplit=1)[0]


def _stands_alone(lines: Sequence[str], at: int) -> bool:
    """Whether ``#---`` is not part of a longer comment, where Spring does not treat it as a separator."""
    return sum(line[:1] == lines[at][0] for line in lines[max(at - 1, 0) : at + 2]) == 1


def dump(items: Sequence[Item]) -> str:
    """Write properties in ASCII, which every version of Java reads alike."""
    import javaproperties

    def value(item: Item) -> str:
        # These characters need no escape in a value, and URLs are easier to read without one.
        escaped = javaproperties.escape(item.value.decode())
        return re.sub(r"(?!\A)\\( )|\\([:=#!])|(\\.)", lambda m: m[1] or m[2] or m[3], escaped)

    return "".join(f"{javaproperties.escape(unescape(i.key))}={value(i)}\n" for i in items)
