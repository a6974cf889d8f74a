"""Finds constructs that are slow or leak only when compiled, where no other test would notice."""

import ast
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
TAKE_ALL = {
    "dict",
    "extend",
    "frozenset",
    "join",
    "list",
    "max",
    "min",
    "set",
    "sorted",
    "sum",
    "tuple",
    "update",
}
COMPILED_AS_LOOPS = {"all", "any", "next"}


def compiled_files() -> list[Path]:
    build = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["hatch"]["build"]
    paths = [ROOT / name[1:] for name in build["targets"]["wheel"]["hooks"]["custom"]["include"]]
    return [file for path in paths for file in (path.glob("*.py") if path.is_dir() else [path])]


def is_fully_consumed(user: ast.AST) -> bool:
    if isinstance(user, ast.Call):
        return ast.unparse(user.func).rpartition(".")[2] in TAKE_ALL | COMPILED_AS_LOOPS
    return isinstance(user, ast.Starred | ast.comprehension)


def test_no_generator_expression_relies_on_laziness() -> None:
    """Compiled, a generator expression is a list, so it reads a whole range for its first rows."""
    lazy = [
        f"{file.relative_to(ROOT)}:{child.lineno}"
        for file in compiled_files()
        for node in ast.walk(ast.parse(file.read_text()))
        for child in ast.iter_child_nodes(node)
        if isinstance(child, ast.GeneratorExp) and not is_fully_consumed(node)
    ]
    assert lazy == []


def test_no_exception_handler_awaits() -> None:
    """Compiled, its exception stays current for the whole thread, and later ones chain to it for ever."""
    waits = [
        f"{file.relative_to(ROOT)}:{child.lineno}"
        for file in compiled_files()
        for node in ast.walk(ast.parse(file.read_text()))
        if isinstance(node, ast.ExceptHandler)
        for child in ast.walk(node)
        if isinstance(child, ast.Await)
    ]
    assert waits == []
