"""The code blocks of the manual's procedures, and the list of the tests that execute them."""

import re
import textwrap
import tomllib
from pathlib import Path
from typing import Final, NamedTuple, Self

ROOT: Final = Path(__file__).parents[2]
INVENTORY: Final = tomllib.loads((ROOT / "tests/suites/procedures/blocks.toml").read_text())
EXCEPTIONS: Final = ("elsewhere", "cannot_run")
BLOCK: Final = re.compile(
    r"^ *```(?P<language>\w*)\n(?P<fenced>(?s:.*?))^ *```|(?<=\n\n)(?P<indented>(?:    .*\n)+)",
    re.MULTILINE,
)


class Block(NamedTuple):
    """A code block. An indented one has no language."""

    language: str
    text: str

    def edited(self, old: str, new: str) -> Block:
        """Replace ``old``, which must occur in the block."""
        assert old in self.text, f"{old!r} is not in:\n{self.text}"
        return self._replace(text=self.text.replace(old, new))

    def commands(self) -> list[tuple[str, str]]:
        """Return each command of a console block with its shown output. A script is one command."""
        if self.language != "console":
            return [(self.text, "")]
        return re.findall(r"^\$ ((?:.*\\\n)*.*)\n((?:(?!\$ ).*\n)*)", self.text, re.MULTILINE)


def code_blocks(markdown: str) -> list[Block]:
    return [
        Block(match["language"] or "", textwrap.dedent(match["fenced"] or match["indented"]))
        for match in BLOCK.finditer(markdown)
    ]


class Page:
    """Hands out the blocks of a page, except those that the inventory lists as exceptions.

    As a context manager, it fails if the test has left a block out.
    """

    def __init__(self, path: str) -> None:
        self.text = (ROOT / path).read_text()
        markers = [marker for kind in EXCEPTIONS for marker in INVENTORY[kind].get(path, ())]
        self._remaining = [
            block
            for block in code_blocks(self.text)
            if not any(marker in block.text for marker in markers)
        ]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error_type: object, *_: object) -> None:
        assert error_type or not self._remaining, f"not executed: {self._remaining}"

    def next(self, marker: str) -> Block:
        """Take the next block, which must contain ``marker``."""
        block = self._remaining.pop(0)
        assert marker in block.text, f"{marker!r} is not in the next block:\n{block.text}"
        return block

    def before(self, marker: str) -> list[Block]:
        """Take the blocks before the next one that contains ``marker``."""
        count = [marker in block.text for block in self._remaining].index(True)
        return [self._remaining.pop(0) for _ in range(count)]

    def rest(self) -> list[Block]:
        """Take all remaining blocks."""
        blocks, self._remaining = self._remaining, []
        return blocks

    def find(self, marker: str) -> Block:
        """Return the only block of the whole page that contains ``marker``, without taking it."""
        (block,) = (block for block in code_blocks(self.text) if marker in block.text)
        return block

    def inline(self, beginning: str) -> str:
        """Return the first code span that has this beginning."""
        match = re.search(rf"`({re.escape(beginning)}[^`]*)`", self.text)
        assert match, f"the page does not mention `{beginning}`"
        return " ".join(match[1].split())
