"""Checks the project's conventions for source files and documents."""

import ast
import re
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvnode.server.replication.space.thresholds import Thresholds
from scripts import log_docs

ROOT = Path(__file__).parent.parent
PACKAGE = ROOT / "kvnode"
GROUPS = [
    PACKAGE / each
    for each in ("", "server", "server/api", "server/replication", "server/core", "common")
]
"""The folders that only group packages. A short path begins inside one of them."""

IGNORED = [".git", *re.sub(r"(?m)^#.*", "", (ROOT / ".gitignore").read_text()).split()]


def project_files(folder: Path) -> Iterator[Path]:
    """Yield the files that ``.gitignore`` does not name. This must also work without git."""
    for path in sorted(folder.iterdir()):
        if not any(map(Path("/", path.relative_to(ROOT)).match, IGNORED)):
            yield from project_files(path) if path.is_dir() else [path]


FILES = [path for path in project_files(ROOT) if path.is_file()]
MODULES = sorted(path for path in FILES if path.suffix == ".py" and PACKAGE in path.parents)
SOURCES = sorted(
    path for path in FILES if path.suffix in {".py", ".sh", ".toml", ".md", ".yaml", ".yml"}
)

TEXTS = [path for path in FILES if b"\0" not in path.read_bytes()]


def name(path: Path) -> str:
    return str(path.relative_to(ROOT))


def short_name(path: Path) -> str:
    """Return a module's path from its package on, such as ``raft/core.py``."""
    return str(path.relative_to(next(each for each in path.parents if each in GROUPS)))


def found(pattern: str, files: list[Path], flags: int = 0) -> list[str]:
    """Return every match of a pattern as ``file:line: text``."""
    regex = re.compile(pattern, flags | re.MULTILINE)
    texts = ((path, path.read_text(errors="replace")) for path in files if path != Path(__file__))
    return [
        f"{name(path)}:{number}: {line.strip()}"
        for path, text in texts
        if regex.search(text)  # checking the whole text first is faster
        for number, line in enumerate(text.splitlines(), 1)
        if regex.search(line)
    ]


def docstring(path: Path) -> str:
    """Return a module's docstring. A regex is used because parsing all modules takes seconds."""
    begin = re.match(r'(?:#.*\n|\s)*r?"""(.*?)"""', path.read_text(), re.DOTALL)
    return begin[1].strip() if begin else ""


def test_source_files_are_found() -> None:
    """An empty list would let every other test here pass."""
    assert len(MODULES) > 30


def test_source_has_no_todo_markers() -> None:
    """Missing features are documented in the README, where users see them."""
    assert found(r"\b(TODO|FIXME|XXX|HACK)\b", SOURCES) == []


def test_only_the_command_line_prints() -> None:
    """A node writes only to its log."""
    modules = [path for path in MODULES if PACKAGE / "cli" not in path.parents]
    calls = [
        f"{name(path)}:{node.lineno}"
        for path in modules
        if "print" in path.read_text()
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Call)
        and isinstance(node.func, ast.Name)
        and node.func.id == "print"
    ]
    assert calls == []


def test_every_module_has_a_docstring() -> None:
    docstrings = {name(path): docstring(path) for path in MODULES}
    assert [path for path, text in docstrings.items() if not text or "To be written" in text] == []


def test_no_machine_specific_paths() -> None:
    assert found(r"(?<![\w.])/(work|root|home|Users)/\w", SOURCES) == []


def test_no_bare_except() -> None:
    assert found(r"^\s*except\s*:", MODULES) == []


_HIDES_ERRORS = (
    r"\.(exists|is_(dir|file|symlink|socket|fifo|mount)|walk)\((follow_symlinks=\w+)?\)|\.r?glob\("
    r"|\bPath\.(exists|is_\w+)\b|\bos\.(path\.(l?exists|is(dir|file|link|mount))|f?walk)\b"
    r"|^\s*(import|from) glob\b|^\s*from os(\.path)? import .*\b(l?exists|is(dir|file|link)|walk)\b"
)
MAY_HIDE_ERRORS = {
    ("kvnode/__init__.py", "os.path."): "finds a compiled build, and imports nothing",
    ("kvnode/cli/consul/api.py", "rglob"): "an unreadable CA is not trusted",
    ("kvnode/cli/container_probe.py", "/proc"): "the probe fails without a node",
    ("kvnode/cli/fast_start/commands.py", "isfile"): "falls back to the full command",
    ("kvnode/cli/inputs.py", "lexists"): "chooses the spelling of a name",
    ("kvnode/cli/keys/sources.py", "isfile"): "chooses the advice in an error",
    ("kvnode/cli/keys/sources.py", "is_file"): "reading the file reports the error",
    ("kvnode/common/process/build_info.py", "exists"): "only reports the kind of build",
    ("kvnode/common/process/logs.py", "is_dir"): "opening the log reports the error",
    ("kvnode/server/config/string_formats.py", "lexists"): "chooses the spelling of a name",
    ("kvnode/server/config/values.py", "lexists"): "chooses the spelling of a name",
}
"""The calls whose wrong result creates, deletes and exposes nothing, by file and a part of their line."""


def test_io_errors_are_not_taken_for_absence() -> None:
    """These functions return False or nothing after any error. Use ``kvnode.common.paths``."""
    modules = [path for path in MODULES if path != PACKAGE / "common/paths.py"]
    unused, banned = set(MAY_HIDE_ERRORS), []
    for line in found(_HIDES_ERRORS, modules):
        allowed = {key for key in MAY_HIDE_ERRORS if line.startswith(key[0]) and key[1] in line}
        unused -= allowed
        if not allowed and "``" not in line:
            banned.append(line)
    assert (banned, unused) == ([], set())


def test_peer_methods_are_called_by_their_declarations() -> None:
    """A name in a string would not follow a change of its ``PeerMethod``."""
    calls = [
        f"{name(path)}:{node.lineno}"
        for path in MODULES
        if short_name(path).startswith("replica/")
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Call)
        and getattr(node.func, "attr", "").lstrip("_") in ("request", "request_address", "query")
        and any(isinstance(getattr(each, "value", None), str) for each in node.args[:2])
    ]
    assert calls == []


MESSAGE_READERS = {
    "net/error_texts.py": "kvnode and Consul",
    "backup/archive/container.py": "gzip",
    "backup/encryption.py": "pyrage",
    "cli/archives/object_store.py": "obstore",
    "client/failures.py:_describe_certificate_error": "OpenSSL",
    "client/holding.py": "CPython, at exit",
    "disk/rocks/engine.py": "RocksDB",
    "disk/rocks/errors.py": "RocksDB",
    "disk/rocks/lock.py": "RocksDB",
    "gocompat/regexp.py": "RE2",
    "replica/state/scrubber.py": "RocksDB",
    "transport/peer_tls.py": "asyncio",
}
"""The modules and functions that may match error messages, each with the software that writes those."""
_MESSAGE = re.compile(
    r"\b(str|repr)\((\w+\.)*\w*(error|failure|exc|cause|denied|problem)\)|\berror\.args\b"
    r"|\{\w*error(![rs])?\}"
)
_SEARCHES = {"startswith", "endswith", "find", "search", "match", "fullmatch"}


def message_branches(function: ast.AST) -> list[int]:
    """Return the lines that search an error's message, or compare it with a constant."""
    nodes = list(ast.walk(function))
    variables = {
        ast.unparse(node.targets[0])
        for node in nodes
        if isinstance(node, ast.Assign) and _MESSAGE.search(ast.unparse(node.value))
    }

    def is_message(node: ast.AST) -> bool:
        text = ast.unparse(node).removesuffix(".lower()")
        return text in variables or bool(_MESSAGE.match(text))

    def is_constant(node: ast.AST) -> bool:
        return isinstance(getattr(node, "value", None), str) or (
            ast.unparse(node).rpartition(".")[2].isupper()
        )

    lines = []
    for node in nodes:
        match node:
            case ast.Compare(ops=[ast.In() | ast.NotIn()], comparators=[text]) if is_message(text):
                lines.append(node.lineno)
            case ast.Compare(left, [ast.Eq() | ast.NotEq()], [right]):
                if is_message(left) and is_constant(right):
                    lines.append(node.lineno)
            case ast.Call(ast.Attribute(owner, method), arguments) if method in _SEARCHES:
                if any(map(is_message, [owner, *arguments])):
                    lines.append(node.lineno)
    return lines


@pytest.mark.parametrize(
    ("code", "is_branch"),
    [
        ('"quota" in str(error)', True),
        ('text = str(error)\n"quota" not in text.lower()', True),
        ('str(error) == "ACL not found"', True),
        ("str(error) != errors.STOPPING", True),
        ('str(error).startswith("not ready")', True),
        ("_LIMITS.search(str(failure))", True),
        ("error.reason == Reason.QUOTA_EXCEEDED", False),
        ("str(error) != self._last_logged", False),
        ("str(error) not in reported", False),
    ],
)
def test_branch_on_a_message_is_recognized(code: str, is_branch: bool) -> None:
    assert bool(message_branches(ast.parse(code))) is is_branch


@pytest.mark.slow
def test_no_branch_on_the_message_of_an_error() -> None:
    """Give the error a ``Reason``. Only a library's errors are matched, by the module that uses it."""
    branches = []
    for path in (path for path in MODULES if _MESSAGE.search(path.read_text())):
        module, source = short_name(path), path.read_text()
        lines = source.splitlines()
        for node in ast.walk(ast.parse(source)):
            if not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                continue
            is_allowed = {module, f"{module}:{node.name}"} & MESSAGE_READERS.keys()
            if not is_allowed and any(map(_MESSAGE.search, lines[node.lineno : node.end_lineno])):
                branches += [f"{module}:{line}" for line in message_branches(node)]
    assert branches == []


def test_web_ui_does_not_branch_on_the_message_of_an_error() -> None:
    """``reasons.js`` gives each error a reason."""
    scripts = [
        path for path in (PACKAGE / "server/api/ui").glob("*.js") if ".min." not in path.name
    ]
    assert scripts
    search = r"\b(message|What)\.(includes|startsWith|endsWith|match)\((?!\"\{\")"
    test = r"\.(test|exec)\([\w.]*(message|What)\)|\b(message|What) [!=]== \""
    assert found(f"{search}|{test}", scripts) == []


SPACE_READERS = {
    "space/": "the policy",
    "disk/": "guards below the policy",
    "cli/commands/status.py": "chooses a unit",
    "dns/truncation.py": "the free bytes of a packet",
}
"""The modules that may compare free bytes, each with the reason."""
_THRESHOLDS = list(vars(Thresholds(0)))
_LEVELS = set(_THRESHOLDS[: _THRESHOLDS.index("compaction")]) - {"reserve"}
"""The reserve itself may be read, because the thresholds are built from it."""


def is_free_space(node: ast.AST) -> bool:
    if isinstance(node, ast.BinOp):
        return is_free_space(node.left) or is_free_space(node.right)
    return bool(re.search(r"\b(free|free_bytes|f_bavail)(\(\))?$", ast.unparse(node)))


def space_decisions(source: str) -> Iterator[int]:
    """Yield the lines that read a level of free space, or compare free bytes with anything but zero."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Attribute(owner, level) if level in _LEVELS:
                if re.search(r"[Tt]hresholds|limits|levels", ast.unparse(owner)):
                    yield node.lineno
            case ast.Compare(ast.Name() | ast.Attribute(), comparators=[ast.Constant(0)]):
                pass
            case ast.Compare(left, [ast.Lt() | ast.LtE() | ast.Gt() | ast.GtE(), *_], others):
                if any(map(is_free_space, [left, *others])):
                    yield node.lineno


@pytest.mark.parametrize(
    ("code", "is_decision"),
    [
        ("node.free_bytes < needed", True),
        ("0 < free < needed", True),
        ("volume.free_bytes() - size >= 0", True),
        ("measure(volume.thresholds.take_over)", True),
        ("free > 0", False),
        ("policy.is_ample(node.free_bytes)", False),
        ("min(size, thresholds.short_log)", False),
    ],
)
def test_decision_on_free_space_is_recognized(code: str, is_decision: bool) -> None:
    assert any(space_decisions(code)) is is_decision


@pytest.mark.slow
def test_only_the_space_policy_compares_free_bytes() -> None:
    """Add a method to ``SpacePolicy`` instead."""
    decisions = [
        f"{name(path)}:{line}"
        for path in MODULES
        if not short_name(path).startswith(tuple(SPACE_READERS))
        and re.search("free|hresholds|f_bavail", source := path.read_text())
        for line in space_decisions(source)
    ]
    assert decisions == []


def entries(folder: Path) -> set[str]:
    """Return the names of a folder's modules and packages."""
    inside = (path.relative_to(folder) for path in MODULES if folder in path.parents)
    return {path.parts[0].removesuffix(".py") for path in inside} - {"__init__"}


def test_the_tests_mirror_the_package() -> None:
    """Each package has a folder with the same path under ``tests/``."""
    packages = [group / entry for group in GROUPS for entry in entries(group)]
    mirrors = [ROOT / "tests" / each.relative_to(PACKAGE) for each in packages if each.is_dir()]
    assert [name(mirror) for mirror in mirrors if not mirror.is_dir()] == []


Groups = list[tuple[str, set[str]]]
"""The path of each folder, and the names of its entries."""


def groups(text: str, title: str, names: str) -> Groups:
    """Split a text at the pattern ``title``, and collect the words that ``names`` matches in each part."""
    _, *parts = re.split(title, text.replace(".py", ""), flags=re.MULTILINE)
    lists = [" ".join(re.findall(names, part, re.MULTILINE)) for part in parts[1::2]]
    return list(zip(parts[::2], [set(re.findall(r"\w+", each)) for each in lists], strict=True))


def between(file: str, start: str, end: str) -> str:
    return (ROOT / file).read_text().partition(start)[2].partition(end)[0]


def test_maps_of_the_package_agree_with_its_folders() -> None:
    expected = [(f"{name(group)}/", entries(group)) for group in GROUPS]
    packages = between("ARCHITECTURE.md", "## Packages", "\n## ")
    packages = re.sub(r"(?m)^[A-Z].*", "", packages)  # the sentences between the listings
    assert groups(packages, r"^### `(.+)`", r"^\w+(?:, \w+)*") == expected
    diagram = (ROOT / "docs/internals/architecture.svg").read_text()
    assert groups(diagram, r'text-anchor="start".*>(.+)<', r'class="names".*>(.+)<') == expected


def test_package_and_map_list_the_same_public_names() -> None:
    table = between("ARCHITECTURE.md", "## Public names", "\n## ")
    listed = between("kvnode/__init__.py", "- Public names:", "\n\n")
    assert set(re.findall(r"``(\w+)``", listed)) == set(re.findall(r"\| `(\w+)`", table))


def test_files_and_folders_on_the_map_exist() -> None:
    packages = between("ARCHITECTURE.md", "## Packages", "\n## ")
    named = set(re.findall(r"\b[a-z_]+(?:/|\.py)", packages))
    existing = {path.name for path in MODULES} | {f"{path.parent.name}/" for path in MODULES}
    assert named
    assert named - existing == set()


def test_tree_of_errors_shows_every_class_under_its_base() -> None:
    source = (PACKAGE / "errors.py").read_text()
    ancestors = ["KvnodeError"]
    drawn = {"KvnodeError": "Exception"}
    for indent, error in re.findall(r"^([ │]+)[├└]── (\w+)", source, re.MULTILINE):
        ancestors[len(indent) // 4 :] = [error]
        drawn[error] = ancestors[-2]
    bases = dict(re.findall(r"^class (\w+)\((\w+)", source, re.MULTILINE))
    del bases["Reason"]
    assert drawn == bases


def anchors(page: Path) -> set[str]:
    """The anchors that GitHub generates for the headings of a page."""
    headings = re.findall(r"^#+ (.+)$", page.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading).lower().replace(" ", "-") for heading in headings}


def test_links_and_anchors_in_documents_exist() -> None:
    broken = []
    for path in (path for path in FILES if path.suffix == ".md"):
        for target, anchor in re.findall(r"\]\(([^)#\s]*)(?:#([^)]*))?\)", path.read_text()):
            page = path.parent / target if target else path
            if "://" not in target and (
                not page.exists() or (anchor and anchor not in anchors(page))
            ):
                broken.append(f"{name(path)}: {target}#{anchor}")
    assert not broken, "\n".join(broken)


def test_index_links_to_every_page_of_the_manual() -> None:
    """The decision records are listed as one folder."""
    docs = ROOT / "docs"
    internals = set(docs.glob("internals/*.md"))
    unlisted = set(docs.glob("decisions/*.md"))
    for index, pages in (
        (docs / "README.md", set(docs.rglob("*.md")) - internals - unlisted),
        (docs / "internals/README.md", internals),
    ):
        linked = {index.parent / link for link in re.findall(r"\]\(([^)#]+)", index.read_text())}
        assert pages - linked == {index}, f"list the page in {name(index)}"


def test_files_and_names_in_documents_exist() -> None:
    """A reference such as ``raft/core.py`` `Core.send` names an existing file and names in that file."""
    missing = []
    for path in (path for path in FILES if path.suffix == ".md"):
        text = path.read_text()
        for docstrings, names in re.findall(
            r"(?<![\w./*:-])((?:[\w-]+/)+[\w-]+\.py)\b`?((?: `[\w.]+`| \| `test_\w+`)*)", text
        ):
            places = [below / docstrings for below in (ROOT, *GROUPS, path.parent)]
            source = next((place.read_text() for place in places if place.is_file()), "")
            words = {"", *re.findall(r"\w+", names)} - {*re.findall(r"\w+", source)}
            missing += [
                f"{name(path)}: {docstrings} {word}" for word in words if word or not source
            ]
    assert missing == []


def test_every_cited_rule_exists() -> None:
    """``RC-n`` is a rule of the protocol, in ``docs/internals/rules.md``."""
    rules = re.findall(
        r"^- \*\*RC-(\d+)\*\* ", (ROOT / "docs/internals/rules.md").read_text(), re.MULTILINE
    )
    assert len(rules) == len(set(rules)) > 70
    cited = {number for path in TEXTS for number in re.findall(r"\bRC-(\d+)", path.read_text())}
    assert cited - set(rules) == set()


SHARED_TEST_CODE = {
    "tests.support.": "",
    "tests.suites.simulation.": "tests/suites/lived_in/",  # a scenario of the simulator
    "tests.suites.simulation.soak.": "tests/soak.py",
    "tests.suites.lived_in.": "tests/suites/benchmarks/test_soak.py",
}
"""The modules that other areas may import, each with the path prefix of its permitted importers."""
_TEST_IMPORT = re.compile(
    r"^ *((?:from tests\b\S* import (?:\([^)]*\))?|import tests\b).*)", re.MULTILINE
)


def forbidden_imports(file: str, source: str) -> Iterator[str]:
    """Yield the imports of a test module, a ``conftest.py``, or a helper of another area.

    An area is the folder of a package or a suite. Benchmarks and scripts may use any helper.
    """
    if area := re.match(r"tests/(suites/|common/|server/(api/|replication/|core/)?)?\w+/", file):
        allowed = [area[0].replace("/", ".")]
    elif file.startswith("tests/"):
        allowed = [f"tests.{path.stem}." for path in ROOT.glob("tests/*.py")]
    else:
        allowed = ["tests."]
    allowed += [module for module, users in SHARED_TEST_CODE.items() if file.startswith(users)]
    for node in ast.parse("\n".join(_TEST_IMPORT.findall(source))).body:
        for alias in node.names:
            target = (
                f"{node.module}.{alias.name}" if isinstance(node, ast.ImportFrom) else alias.name
            )
            if re.search(r"\.(conftest\b|test_)", target) or not f"{target}.".startswith(
                (*allowed,)
            ):
                yield f"{file}: {target}"


@pytest.mark.parametrize(
    ("file", "source", "is_forbidden"),
    [
        ("tests/client/test_a.py", "from tests.client.conftest import start", True),
        ("tests/client/test_a.py", "from tests.client import (\n    a,\n    conftest,\n)", True),
        ("tests/client/test_a.py", "def f():\n    import tests.client.test_b", True),
        ("tests/server/core/raft/test_a.py", "from tests.server.core.store import a", True),
        ("tests/suites/fuzz/a.py", "from tests.suites.simulation import cluster", True),
        ("tests/support/a.py", "from tests.client.a import b", True),
        ("tests/test_a.py", "from tests.client import a", True),
        ("benchmarks/a.py", "from tests.conftest import a", True),
        ("tests/client/routes/test_a.py", "from tests.client.a import b", False),
        ("tests/client/test_a.py", "from tests.support import server", False),
        ("benchmarks/a.py", "from tests.suites.lived_in import real", False),
    ],
)
def test_forbidden_import_is_recognized(file: str, source: str, is_forbidden: bool) -> None:
    assert any(forbidden_imports(file, source)) is is_forbidden


def test_no_module_imports_a_test_a_conftest_or_another_area() -> None:
    """Shared code belongs in ``tests/support/``, or in a helper module next to its users."""
    files = [path for path in SOURCES if path.suffix == ".py"]
    assert [
        each for path in files for each in forbidden_imports(name(path), path.read_text())
    ] == []


def test_only_their_own_tests_import_the_benchmarks() -> None:
    tests = [path for path in SOURCES if re.match(r"tests/(?!suites/benchmarks/)", name(path))]
    assert found(r"^\s*(from|import) benchmarks\b", tests) == []


@pytest.mark.slow
def test_no_reference_to_documents_outside_the_repository() -> None:
    assert found(r"\b(spec|specification|design|guide|style) §", TEXTS, re.IGNORECASE) == []


def test_dependencies_are_ranges() -> None:
    """An unbounded requirement eventually breaks, and a pin blocks security fixes."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    pinned = [d for d in project["dependencies"] if "==" in d or ">=" not in d]
    assert pinned == []


def test_every_target_that_the_readme_names_exists() -> None:
    makefile = (ROOT / "Makefile").read_text()
    targets = set(re.findall(r"^([a-z-]+):", makefile, re.MULTILINE))
    named = set(re.findall(r"`make ([a-z-]+)", (ROOT / "README.md").read_text()))
    assert named - targets == set()


def test_log_event_reference_is_current() -> None:
    assert log_docs.PAGE.read_text() == log_docs.page(), "run make docs"
