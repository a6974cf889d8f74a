"""Generate the chart's values tables, settings schema and defaults file.

Usage: python scripts/chart_docs.py [--check]

The README's tables come from the ``# --`` comments in ``values.yaml``. The settings schema comes from
``kvnode/server/config/settings.py``, so that the chart rejects the same settings as the agent. Templates
cannot read ``values.yaml``, so they fill in missing values from ``files/defaults.json``. ``--check``
writes nothing and exits with 1 if a file is out of date.
"""

import json
import sys
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple

import yaml

ROOT = Path(__file__).resolve().parent.parent
CHART = ROOT / "helm" / "kvnode"
BEGIN, END = "<!-- values: begin -->", "<!-- values: end -->"

OWNED = frozenset(
    {
        "node_name", "data_dir", "config_file", "dev", "pid_file", "bind", "client", "http_port",
        "peer_port", "advertise", "bootstrap_expect", "bootstrap", "join_srv", "domain",
        "kubernetes_statefulset", "kubernetes_namespace", "kubernetes_first_ordinal", "read_replica",
        "startup_error",
    }
)  # fmt: skip
"""Settings that the chart passes as flags, so they would have no effect in ``settings``."""
UNSUPPORTED = frozenset({"tls_port", "tls_client"})
"""Settings of a port that the chart's Services and NetworkPolicy do not cover."""


class Row(NamedTuple):
    """A documented chart value."""

    key: str
    value: Any
    meaning: str

    @property
    def default(self) -> str:
        """The default as JSON, escaped for a Markdown table."""
        return json.dumps(self.value, ensure_ascii=False).replace("|", "\\|")


def main(*, check: bool) -> int:
    """Update the generated files, or only check them, and return the exit code."""
    stale = []
    for path, text in written().items():
        if path.read_text() == text:
            continue
        stale.append(path)
        if not check:
            path.write_text(text)
    for path in stale:
        verb = "is out of date" if check else "was written"
        sys.stderr.write(f"{path.relative_to(ROOT)} {verb}\n")
    return 1 if check and stale else 0


def written() -> dict[Path, str]:
    """Return the expected contents of every generated file."""
    return {
        CHART / "README.md": readme(),
        CHART / "values.schema.json": schema(),
        CHART / "files" / "defaults.json": defaults(),
    }


def defaults() -> str:
    """Return all defaults as JSON. The default of a free-form map is stored under the key ""."""
    document = yaml.compose((CHART / "values.yaml").read_text())
    lines = (CHART / "values.yaml").read_text().splitlines()
    found: dict[str, Any] = {}
    for _, row in _rows(document, lines, ""):
        *parents, key = row.key.split(".")
        place = found
        for parent in parents:
            place = place.setdefault(parent, {})
        place[key] = {"": row.value} if isinstance(row.value, dict) else row.value
    return json.dumps(found, indent=2, ensure_ascii=False) + "\n"


def readme() -> str:
    """Return the README with regenerated tables."""
    text = (CHART / "README.md").read_text()
    before, _, rest = text.partition(BEGIN)
    _, _, after = rest.partition(END)
    return f"{before}{BEGIN}\n{tables((CHART / 'values.yaml').read_text())}{END}{after}"


def schema() -> str:
    """Return the values schema with regenerated settings."""
    document = json.loads((CHART / "values.schema.json").read_text())
    document["definitions"]["settings"] = settings_schema()
    return json.dumps(document, indent=2, ensure_ascii=False) + "\n"


def settings_schema() -> dict[str, Any]:
    """Return the agent's settings as a JSON schema."""
    from kvnode.server.config.settings import SETTINGS

    properties = {
        name: _schema_of(s)
        for name, s in SETTINGS.items()
        if name not in OWNED | UNSUPPORTED and not s.secret
    }
    return {"type": "object", "additionalProperties": False, "properties": properties}


def _schema_of(setting: Any) -> dict[str, Any]:
    match setting.kind:
        case "bool":
            return {"type": "boolean"}
        case "list":
            return {"type": "array", "items": {"type": "string"}}
        case "str" if setting.choices:
            return {"enum": list(setting.choices)}
        case "str":
            return {"type": "string"}
    number: dict[str, Any] = {"type": "integer" if setting.kind == "int" else "number"}
    if setting.bounds:
        number["minimum"], number["maximum"] = setting.bounds
    if not setting.unit:
        return number
    unit = "([kKmMgG]i?[bB]?|[bB])" if setting.unit == "bytes" else "(ms|s|m|h)"
    more = "" if setting.unit == "bytes" else "+"
    pattern = f"^({'[0-9]+([.][0-9]+)?' if more else '[0-9]+'}{unit}){more}$"
    return {"anyOf": [number, {"type": "string", "pattern": pattern}]}


# -- values.yaml ------------------------------------------------------------------------------------


def tables(text: str) -> str:
    """Return one table for each section of ``values.yaml``.

    Raises:
        ValueError: A value has no comment.
    """
    lines = text.splitlines()
    document = yaml.compose(text)
    sections = {n: line[5:] for n, line in enumerate(lines) if line.startswith("# ## ")}
    out: list[str] = []
    rows = list(_rows(document, lines, ""))
    bounds = [*sorted(sections), len(lines)]
    for start, end in pairwise(bounds):
        out += ["", f"### {sections[start]}", "", "| Value | Default | Meaning |", "|---|---|---|"]
        out += [
            f"| `{row.key}` | `{row.default}` | {row.meaning} |"
            for number, row in rows
            if start <= number < end
        ]
    return "\n".join(out)[1:] + "\n\n"


def _rows(node: Any, lines: list[str], prefix: str) -> Any:
    """Yield (line number, row) for each commented value, descending into uncommented maps."""
    for key, value in node.value:
        name = f"{prefix}{key.value}"
        comment = _comment(lines, key.start_mark.line)
        if comment:
            plain = yaml.safe_load(yaml.serialize(value))
            yield key.start_mark.line, Row(name, plain, comment.replace("|", "\\|"))
        elif isinstance(value, yaml.MappingNode) and value.value:
            yield from _rows(value, lines, name + ".")
        else:
            raise ValueError(f"values.yaml: {name} has no comment that begins with '# -- '")


def _comment(lines: list[str], at: int) -> str:
    """Return the ``# --`` comment directly above a line, or an empty string."""
    found: list[str] = []
    while at > 0 and lines[at - 1].strip().startswith("#"):
        at -= 1
        words = lines[at].strip().removeprefix("#").strip()
        found.insert(0, words)
        if words.startswith("-- "):
            return " ".join(found)[3:]
    return ""


if __name__ == "__main__":
    sys.path.insert(0, str(ROOT))
    sys.exit(main(check="--check" in sys.argv[1:]))
