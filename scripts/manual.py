"""Builds the manual as a site with navigation and search: ``make manual``.

The pages are written to be read in the repository, so their links also lead outside ``docs/``. This script
copies everything that can be reached from the README, gives each linked source file and folder a page, and
runs Zensical on the copy. The navigation comes from the tables of the two index pages.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[1]
HOME: Final = Path("README.md")
USERS: Final = Path("docs/README.md")
CONTRIBUTORS: Final = Path("docs/internals/README.md")

_LINK: Final = re.compile(r"(?<=\]\()(?!\w+:)[^)#\s]+")
"""Matches the path of a relative link, without its anchor."""
_BLOCK: Final = re.compile(r"(?m)^```(?s:.*?)^```|(?P<list>^- .*(\n  .*)*)|(?P<row>^\|.*)")
"""Matches a fenced block, a list item or a table row."""
_IMAGES: Final = (".png", ".svg")
_UNSEARCHED: Final = "---\nsearch: {exclude: true}\n---\n"

Navigation = list[dict[str, "str | Navigation"]]


class BrokenLink(Exception):
    """A page links to a file that the repository does not have."""


def _resolve(page: Path, link: str) -> Path:
    return Path(os.path.normpath(page.parent / link))


def _site_path(root: Path, path: Path) -> Path:
    """Return the path of the page or image that represents a file or folder."""
    if (root / path).is_dir():
        return path / "README.md"
    if path.suffix in (".md", *_IMAGES):
        return path
    return path.with_name(f"{path.name}.md")


def _markdown(root: Path, path: Path) -> str:
    source = root / path
    if (page := root / _site_path(root, path)).exists():
        return page.read_text()
    if source.is_dir():
        items = (f"- [{_title(file)}]({file.name})\n" for file in sorted(source.glob("[!._]*")))
        return f"# `{path}`\n\n{''.join(items)}"
    return f"# `{path}`\n\n`````{path.suffix[1:]}\n{source.read_text()}\n`````\n"


def _title(file: Path) -> str:
    if file.suffix != ".md":
        return file.name
    return file.read_text().partition("\n")[0].removeprefix("# ")


def to_python_markdown(text: str) -> str:
    """Convert the constructs that Zensical's parser reads differently from GitHub's.

    A nested list needs four spaces. Dollar signs, and pipes in a table's code spans, must not be escaped.
    """

    def convert(match: re.Match[str]) -> str:
        if match["list"]:
            return re.sub(r"(?m)^  - ", "    - ", match[0])
        if match["row"]:
            return re.sub(r"`[^`]*`", lambda span: span[0].replace(r"\|", "|"), match[0])
        return match[0]

    text = re.sub(r"(`+)(?s:.*?)\1|\\(\$)", lambda match: match[2] or match[0], text)
    return _BLOCK.sub(convert, text)


def _searched_pages(root: Path) -> set[Path]:
    """Return the users' pages. The changelog and design notes would displace them in search results."""
    listed = {_resolve(USERS, link) for link in _LINK.findall((root / USERS).read_text())}
    return {HOME, USERS, *listed} - {Path("CHANGELOG.md"), CONTRIBUTORS}


def stage(root: Path, target: Path) -> None:
    """Copy the README and all that it links to, directly or not, into ``target``.

    Raises:
        BrokenLink: A link's file is missing. Zensical checks the anchors.
    """
    pending, searched = [HOME], _searched_pages(root)

    def relink(page: Path, text: str) -> str:
        def replace(link: re.Match[str]) -> str:
            path = _resolve(page, link[0])
            if path.is_absolute() or ".." in path.parts or not (root / path).exists():
                raise BrokenLink(f"{page} links to {link[0]}, which is not in the repository")
            pending.append(path)
            return os.path.relpath(_site_path(root, path), page.parent)

        return _LINK.sub(replace, text)

    while pending:
        path = pending.pop()
        page = _site_path(root, path)
        copy = target / page
        if copy.exists():
            continue
        copy.parent.mkdir(parents=True, exist_ok=True)
        if path.suffix in _IMAGES:
            shutil.copyfile(root / path, copy)
            continue
        text = _markdown(root, path)
        if path.suffix == ".md" or (root / path).is_dir():
            text = relink(page, to_python_markdown(text))
        copy.write_text(text if page in searched else _UNSEARCHED + text)


def navigation(root: Path, index: Path) -> Navigation:
    """Return a section for each heading of an index page, with the links in its table's first column."""
    sections: Navigation = [{"Overview": str(index)}]
    for section in (root / index).read_text().split("\n## ")[1:]:
        cells = " ".join(re.findall(r"^\|([^|]*)", section, re.MULTILINE))
        pages: Navigation = [
            {title: str(_site_path(root, _resolve(index, link)))}
            for title, link in re.findall(r"\[(.*?)\]\((.*?)\)", cells)
        ]
        if pages:
            sections.append({section.partition("\n")[0]: pages})
    return sections


def build(root: Path, output: Path) -> int:
    """Replace ``output`` with a build whose site is in ``site``, and return Zensical's exit code."""
    shutil.rmtree(output, ignore_errors=True)
    stage(root, output / "pages")
    theme = Path(__file__).with_name("manual_theme")
    shutil.copy(theme / "manual.css", output / "pages")
    tabs: Navigation = [
        {"Home": str(HOME)},
        {"Manual": navigation(root, USERS)},
        {"Contributors": navigation(root, CONTRIBUTORS)},
    ]
    settings = (theme / "settings.yml").read_text()
    (output / "mkdocs.yml").write_text(f"{settings}nav: {json.dumps(tabs)}\n")
    command = [sys.executable, "-m", "zensical", "build", "--strict"]
    return subprocess.run(command, cwd=output, check=False).returncode


if __name__ == "__main__":
    try:
        sys.exit(build(ROOT, ROOT / "build/manual"))
    except BrokenLink as error:
        sys.exit(str(error))
