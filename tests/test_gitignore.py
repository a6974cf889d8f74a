"""Git ignores the tokens, keys and backups that the manual's commands write into the checkout."""

import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.procedures import ROOT, code_blocks

pytestmark = pytest.mark.skipif(not shutil.which("git"), reason="needs git")

FILE = re.compile(r"(?:>|\s-o|-file|--identity|--key|snapshot save(?: --\S+ \S+)*) +(\w[\w./-]*)")
SECRET = re.compile(r"token|secret|jwt|\bkey\b|\.(pem|snap)")


def secret_files(commands: str) -> Iterator[str]:
    """Yield the relative paths of the secrets that shell commands use, judged by their names."""
    commands = re.sub(r"\$\(date[^)]*\)|\$\w+", "x", commands)
    commands = re.sub(r"--from-file \S+=\S+", "", commands)
    yield from filter(SECRET.search, FILE.findall(commands))
    yield from re.findall(r"umask 077;[^>\n]*> (\w[\w./-]*)", commands)
    for kind, options in re.findall(r"kvnode tls (ca|cert) create(.*)", commands):
        folder = re.search(r"--dir (\w\S*)", options)
        yield f"{folder[1] if folder else '.'}/{'ca' if kind == 'ca' else 'tls'}.key"


def ignored(paths: set[str], repository: Path) -> set[str]:
    """Return the paths that the project's rules ignore, regardless of the user's own rules."""
    shutil.copy(ROOT / ".gitignore", repository)
    git = ["git", "-C", str(repository), "-c", "core.excludesFile="]
    subprocess.run([*git, "init", "--quiet", "--template="], check=True)
    command = [*git, "check-ignore", *paths]
    return set(subprocess.run(command, capture_output=True, text=True, check=False).stdout.split())


def test_secrets_of_the_manual_are_ignored(tmp_path: Path) -> None:
    pages = [ROOT / "README.md", ROOT / "helm/kvnode/templates/NOTES.txt"]
    paths = {
        path
        for page in (*pages, *ROOT.glob("docs/**/*.md"))
        for block in code_blocks(page.read_text())
        for path in secret_files(block.text)
    }
    assert {"management-token", "ca/ca.key", "config/peer-secret", "key.txt", "job.token"} <= paths
    assert paths - ignored(paths, tmp_path) == set()


def test_sources_with_similar_names_are_not_ignored(tmp_path: Path) -> None:
    paths = {
        "kvnode/server/config/settings.py",
        "tests/suites/upgrades/volumes/0.7.0-snapshot.snap",
    }
    assert ignored(paths, tmp_path) == set()
