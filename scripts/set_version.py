"""Write a version into every file that names it: ``python scripts/set_version.py 0.3.0``.

Between releases, the version is that of the next release followed by ``-dev``. CONTRIBUTING.md lists the
steps of a release.
"""

import re
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PLACES = (
    "kvnode/__init__.py",
    "Dockerfile",
    "docs/operations/docker.md",
    "scripts/chart_docs.py",
    "helm/kvnode/Chart.yaml",
    "helm/kvnode/README.md",
    "k8s/**/*.md",
    "k8s/**/*.yaml",
)
FORM = re.compile(r"(0|[1-9]\d*)\.(0|[1-9]\d*)\.(0|[1-9]\d*)(-dev)?")


def current() -> str:
    """Return the version of the source."""
    text = (ROOT / "kvnode/__init__.py").read_text()
    return text.partition('__version__ = "')[2].partition('"')[0]


def replaced(text: str, old: str, new: str) -> str:
    """Put a version in another's place where it is kvnode's own: not in addresses, not in stories."""
    before = r'(kvnode[:-]|newTag: |[vV]ersion: "?|VERSION=|__version__ = ")'
    return re.sub(rf"{before}{re.escape(old)}(?![\w.-]*\d)", rf"\g<1>{new}", text)


def main(version: str) -> int:
    """Change the files; say which."""
    if not FORM.fullmatch(version):
        sys.stderr.write(f"{version!r} is no version such as 0.2.0 or 0.2.0-dev\n")
        return 2
    old = current()
    for path in sorted(path for place in PLACES for path in ROOT.glob(place)):
        text = path.read_text()
        after = replaced(text, old, version)
        if after != text:
            path.write_text(after)
            sys.stdout.write(f"{path.relative_to(ROOT)}\n")
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:2] or [""]))
