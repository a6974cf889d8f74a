"""The site resolves every link, and the manual has the pages that messages refer to."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from scripts import manual

ROOT = manual.ROOT


def messages() -> Iterator[str]:
    """Yield the chart's templates and scripts, and the package's strings other than docstrings."""
    for folder in ("templates", "files"):
        for file in (ROOT / "helm/kvnode" / folder).rglob("*.*"):
            if file.suffix != ".pyc":
                yield file.read_text()
    for module in (ROOT / "kvnode").rglob("*.py"):
        source = module.read_text()
        if "docs/" in source:
            nodes = list(ast.walk(ast.parse(source)))
            docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
            for node in nodes:
                if isinstance(node, ast.Constant) and node not in docstrings:
                    yield str(node.value)


def references() -> set[tuple[str, str]]:
    """Return each page that a message names, with its heading, its anchor or an empty string."""
    text = "\n".join(messages())
    named = re.findall(r'(?:[Ss]ee "?([A-Z][\w ]+?)"? in )?(docs/[\w/-]+\.md)(#[\w-]+)?', text)
    pages = {(page, anchor or heading) for heading, page, anchor in named}
    values = (ROOT / "helm/kvnode/values.yaml").read_text()
    pages |= {(page, "") for page in re.findall(r"docs/\w+/[\w/-]+\.md", values)}
    for runbook in re.findall(r"runbookUrl: (\S+)", values):
        pages |= {(runbook, alert) for alert in re.findall(r"- alert: (\w+)", text)}
    return pages


@pytest.mark.slow
def test_pages_and_headings_that_messages_name_exist() -> None:
    for page, place in sorted(references()):
        headings = re.findall(r"^#+ (.+)", (ROOT / page).read_text(), re.MULTILINE)
        anchors = [
            "#" + re.sub(r"[^\w -]", "", each).lower().replace(" ", "-") for each in headings
        ]
        assert place in ["", *headings, *anchors], page


@pytest.mark.slow
def test_references_cover_alerts_errors_and_chart_notes() -> None:
    assert references() >= {
        ("docs/operations/alerts.md", "KvnodeNoLeader"),
        ("docs/operations/disaster-recovery.md", "Two clusters"),
        ("docs/migrating/etcd.md", "Copying the data"),
        ("docs/operations/kubernetes/scaling.md", ""),
    }


def repository(root: Path, link: str) -> Path:
    """Create a small repository whose only guide has the given link."""
    files = {
        manual.HOME: f"# Home\n\n[Manual]({manual.USERS}), [internals]({manual.CONTRIBUTORS})\n",
        manual.USERS: "# Manual\n\n## Learn\n\n| Page |\n|---|\n| [Guide](guide.md) |\n",
        manual.CONTRIBUTORS: "# Internals\n",
        "docs/guide.md": f"# Guide\n\n[Link]({link})\n",
        "examples/app.py": "handlers[0](request)\n",
    }
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    return root


@pytest.mark.parametrize(("link", "page"), [("/app.py", "app.py.md"), ("", "README.md")])
def test_link_to_a_source_file_or_folder_leads_to_a_page(tmp_path, link, page) -> None:
    pages = tmp_path / "pages"
    manual.stage(repository(tmp_path, f"../examples{link}"), pages)
    assert f"(../examples/{page})" in (pages / "docs/guide.md").read_text()
    assert (pages / "examples" / page).exists()
    assert "handlers[0](request)" in (pages / "examples/app.py.md").read_text()


@pytest.mark.parametrize("link", ["missing.md", "../examples/missing.py", "../.."])
def test_link_to_a_missing_file_fails_the_build(tmp_path: Path, link: str) -> None:
    with pytest.raises(manual.BrokenLink, match=r"docs/guide\.md links to"):
        manual.build(repository(tmp_path, link), tmp_path / "build")


@pytest.mark.slow
@pytest.mark.parametrize(("anchor", "fails"), [("learn", False), ("missing", True)])
def test_only_a_missing_anchor_fails_the_build(tmp_path: Path, anchor: str, fails: bool) -> None:
    code = manual.build(repository(tmp_path, f"README.md#{anchor}"), tmp_path / "build")
    assert bool(code) == fails


def test_search_covers_only_the_pages_for_users(tmp_path: Path) -> None:
    pages = tmp_path / "pages"
    manual.stage(repository(tmp_path, "../examples/app.py"), pages)
    searched = {page for page in pages.rglob("*.md") if "exclude: true" not in page.read_text()}
    assert searched == {pages / name for name in (manual.HOME, manual.USERS, "docs/guide.md")}


def test_navigation_follows_the_tables_of_the_index(tmp_path: Path) -> None:
    assert manual.navigation(repository(tmp_path, "#guide"), manual.USERS) == [
        {"Overview": "docs/README.md"},
        {"Learn": [{"Guide": "docs/guide.md"}]},
    ]


def test_nested_lists_and_escapes_are_converted_only_outside_code_blocks() -> None:
    text = "- \\$a\n  - b\n\n| `c \\| d` | e \\| f |\n"
    assert manual.to_python_markdown(text) == "- $a\n    - b\n\n| `c | d` | e \\| f |\n"
    assert manual.to_python_markdown(f"```\n{text}```") == f"```\n{text}```"
