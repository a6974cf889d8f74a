"""Text from other users cannot forge a row of the output."""

import pytest

from kvnode.cli.acl.text import format_list
from kvnode.cli.formatting import as_lines, table


@pytest.mark.parametrize("line_break", ["\n", "\r", "\r\n", "\v", "\f", "\x1e", "\x85", "\u2028"])
def test_line_break_in_a_name_adds_no_row(line_break: str) -> None:
    def output(name: str) -> str:
        role = {"Name": "a", "Description": name, "ServiceIdentities": [{"ServiceName": name}]}
        text = table(["name", "state"], [(name, "passing")]) + as_lines([name])
        return text.decode() + format_list("role", [role], meta=False)

    assert len(output(f"web{line_break}db").splitlines()) == len(output("web").splitlines())


def test_other_characters_are_unchanged() -> None:
    assert as_lines(["a\nb", "ä\t\\n\xa0"]).decode() == "a\\nb\nä\t\\n\xa0\n"
