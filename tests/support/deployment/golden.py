"""Describes a rendered chart by its differences from the default rendering."""

from difflib import SequenceMatcher

import yaml

from tests.support.deployment.charts import LOADER


def differences(default: str, other: str) -> str:
    """Return a diff of two YAML streams, with one line of context.

    Each hunk names the object and the field of ``default`` at which it starts. Line numbers would change in
    every file whenever a template gains a line.
    """
    old, new = default.splitlines(keepends=True), other.splitlines(keepends=True)
    places = _places(default)
    lines = []
    for hunk in SequenceMatcher(None, old, new).get_grouped_opcodes(1):
        lines.append(f"@@ {places[hunk[0][1]]}\n")
        for operation, old_start, old_end, new_start, new_end in hunk:
            sign = " " if operation == "equal" else "-"
            lines += [sign + line for line in old[old_start:old_end]]
            if operation != "equal":
                lines += ["+" + line for line in new[new_start:new_end]]
    return "".join(lines)


def _places(text: str) -> list[str]:
    """Return the object and the field to which each line of a YAML stream belongs."""
    starts: dict[int, str] = {}

    def visit(node: yaml.Node, path: str) -> None:
        starts[node.start_mark.line] = path
        if isinstance(node, yaml.MappingNode):
            for key, value in node.value:
                starts[key.start_mark.line] = f"{path}.{key.value}"
                visit(value, f"{path}.{key.value}")
        elif isinstance(node, yaml.SequenceNode):
            for index, value in enumerate(node.value):
                visit(value, f"{path}[{index}]")

    for node, item in zip(yaml.compose_all(text, LOADER), yaml.load_all(text, LOADER), strict=True):
        visit(node, f"{item['kind']}/{item['metadata']['name']} ")
    places = [starts[0]]
    for line in range(1, text.count("\n")):
        places.append(starts.get(line, places[-1]))
    return places
