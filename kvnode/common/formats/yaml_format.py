"""YAML. Scalars are read as text, and written so that YAML 1.1 and 1.2 parsers agree on them."""

import re
from itertools import islice
from typing import Any, Final

from kvnode.common.formats.trees import CapitalizedBoolean, Tree
from kvnode.common.limits import DOCUMENT_NODES, YAML_ALIAS_TEXT, YAML_ALIAS_VALUES

_KEYWORDS: Final = frozenset({"y", "n", "yes", "no", "on", "off", "true", "false", "null"})


def load(text: str) -> list[Any]:
    """Parse the documents of a YAML file, keeping numbers, dates and booleans as their literal text.

    Raises:
        ValueError: The text is not valid YAML, repeats a key, or exceeds a limit.
    """
    import yaml

    class Loader(getattr(yaml, "CSafeLoader", yaml.SafeLoader)):  # type: ignore[misc]
        """Loads plain scalars as strings."""

    for kind in ("int", "float", "bool", "timestamp", "value"):
        Loader.add_constructor(f"tag:yaml.org,2002:{kind}", Loader.construct_scalar)
    documents = []
    aliases = _AliasMeter()
    try:
        # Composing a node takes far more memory than parsing it.
        if len(text) > DOCUMENT_NODES.maximum:
            nodes = (each for each in yaml.parse(text, Loader) if isinstance(each, yaml.NodeEvent))
            DOCUMENT_NODES.check_partial(sum(1 for _ in islice(nodes, DOCUMENT_NODES.maximum + 1)))
        loader = Loader(text)
        while loader.check_node():
            node = loader.get_node()
            _check_names(node, set())
            aliases.measure(node)
            documents.append(loader.construct_document(node))
    except yaml.YAMLError as error:
        mark = getattr(error, "problem_mark", None)
        where = "" if mark is None else f"line {mark.line + 1}: "
        why = getattr(error, "problem", None) or "invalid character"
        if "cannot start any token" in why and "\t" in text:
            why += "; YAML is indented with spaces, not tabs"
        elif "cannot start any token" in why:
            why += "; quote a value that begins with @, % or `"
        elif "unhashable key" in why:
            why = "a mapping or list cannot be a name; quote a value that begins with {{"
        elif "could not determine a constructor" in why:  # the tag may be an unquoted password
            why = "a key cannot store a tag; remove it, or quote a value that begins with !"
        elif "undefined alias" in why or "undefined tag handle" in why:
            why = "undefined alias or tag; quote a value that begins with * or !"
        raise ValueError(f"{where}{why}") from None  # the error quotes the line
    return [document for document in documents if document is not None]


class _AliasMeter:
    """Limits what aliases expand to, without expanding them: the parser gives an alias its anchor's node."""

    def __init__(self) -> None:
        self._sizes: dict[Any, tuple[int, int] | None] = {}
        """The expanded size of each visited node; None while its children are measured."""
        self._repeated_values = 0
        self._repeated_text = 0

    def measure(self, node: Any) -> tuple[int, int]:
        """Return the number of values and of characters that a node expands to.

        Raises:
            ValueError: The node contains itself, or the aliases seen so far exceed a limit.
        """
        if node in self._sizes:
            size = self._sizes[node]
            if size is None:
                raise ValueError(f"line {node.start_mark.line + 1}: this value contains itself")
            self._repeated_values += size[0]
            self._repeated_text += size[1]
            YAML_ALIAS_VALUES.check(self._repeated_values)
            YAML_ALIAS_TEXT.check(self._repeated_text)
            return size
        self._sizes[node] = None
        values, characters = 1, 0
        if isinstance(node.value, str):
            characters = len(node.value)
        else:
            for part in node.value:
                for child in part if isinstance(part, tuple) else (part,):
                    more_values, more_characters = self.measure(child)
                    values, characters = values + more_values, characters + more_characters
        self._sizes[node] = values, characters
        return values, characters


def _check_names(node: Any, seen: set[int]) -> None:
    """Reject a mapping with a duplicate key. YAML forbids it, but the parser would keep the last one."""
    if id(node) in seen or isinstance(node.value, str):
        return
    seen.add(id(node))
    names: set[str] = set()
    for part in node.value:
        if not isinstance(part, tuple):
            _check_names(part, seen)
            continue
        name, value = part
        if isinstance(name.value, str):
            if name.value in names:
                raise ValueError(f"line {name.start_mark.line + 1}: {name.value} appears twice")
            names.add(name.value)
        _check_names(value, seen)


def dump(tree: Tree) -> str:
    """Write a YAML document, with multi-line strings as readable blocks."""
    import yaml

    class Dumper(yaml.SafeDumper):  # type: ignore[misc]
        """Chooses the style of strings."""

        def ignore_aliases(self, _data: Any) -> bool:
            return True

    def string(dumper: Any, value: str) -> Any:
        return dumper.represent_scalar("tag:yaml.org,2002:str", value, style=_style(value))

    def boolean(dumper: Any, value: str) -> Any:
        return dumper.represent_scalar("tag:yaml.org,2002:bool", str(value))

    Dumper.add_representer(str, string)
    Dumper.add_representer(CapitalizedBoolean, boolean)
    return str(yaml.dump(tree, Dumper=Dumper, allow_unicode=True, sort_keys=False, width=2**31))


def _style(value: str) -> str | None:
    """Return the style of a string, or None to leave it unquoted where the syntax allows.

    Parsers disagree on what a number, a date or a boolean is. None of them begins with a letter or a
    slash, except for the keywords.
    """
    if re.search("[\r\t\x85\u2028\u2029]", value):
        return '"'
    if "\n" in value:
        return "|"
    is_word = value[:1].isalpha() or value.startswith("/")
    return None if is_word and value.lower() not in _KEYWORDS else "'"
