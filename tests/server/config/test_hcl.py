"""The HCL parser accepts and rejects the same documents as Consul's."""

import cProfile
import pstats
import subprocess
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvnode.server.config.hcl import parse_hcl
from tests.support.consul import find_consul

VALID: list[tuple[str, Any]] = [
    ("", {}),
    ("# nothing\n// at\n/* all\n*/", {}),
    ('node_name = "n1" datacenter = "b"', {"node_name": "n1", "datacenter": "b"}),
    ('node_name = "n1", datacenter = "b"\r\n', {"node_name": "n1", "datacenter": "b"}),
    ("ports { http = 8501 dns = -1 }", {"ports": {"http": 8501, "dns": -1}}),
    ('ports = {\n  "http" = 0x1F, # one\n  "dns" = 010\n}', {"ports": {"http": 31, "dns": 8}}),
    ('node_meta {\n  "zone" = "a\\tb\\"\\\\"\n}', {"node_meta": {"zone": 'a\tb"\\'}}),
    ('node_meta { a = "\\u00e9\\x41\\101" }', {"node_meta": {"a": "éAA"}}),
    ('node_meta { a = "a${b "c" d}e" }', {"node_meta": {"a": 'a${b "c" d}e'}}),
    ("node_meta { a = <<EOF\n  one\ntwo\nEOF\n}", {"node_meta": {"a": "  one\ntwo\n"}}),
    ("node_meta { a = <<-E\n    one\n      two\n    E\n}", {"node_meta": {"a": "one\n  two\n"}}),
    ('retry_join = [\n  "a", # first\n  "b",\n]', {"retry_join": ["a", "b"]}),
    ('retry_join = ["a"]\nretry_join = ["b"]', {"retry_join": ["a", "b"]}),
    ('datacenter = "a"\ndatacenter = "b"', {"datacenter": "b"}),
    ('services { name = "a" }\nservices { name = "b" }', {"services": [{"name": "a"}, {"name": "b"}]}),
    ("verify_incoming = true\nverify_outgoing = false", {"verify_incoming": True, "verify_outgoing": False}),
    ("telemetry { disable_compat_1.9 = true }", {"telemetry": {"disable_compat_1.9": True}}),
]  # fmt: skip
INVALID = [
    ("datacenter = foo", "line 1 column 14"),
    ('datacenter: "x"', "line 1 column 11"),
    ('datacenter "x"', "expected = or { after datacenter"),
    ('a = 1\nretry_join = ["a" "b"]', "line 2 column 19"),
    ('datacenter = "a\nb"', "not closed on its line"),
    ("ports { http = 1", "expected a name"),
    ("/* a", "a comment is not closed"),
    ("a = <<EOF\nb", "not closed by a line"),
    ('a = "\\q"', "not a valid escape"),
    ("= 1", "expected a name"),
    ("}", "expected a name"),
]


@pytest.mark.parametrize(("text", "members"), VALID)
def test_valid_hcl_is_parsed(text: str, members: dict[str, Any]) -> None:
    assert parse_hcl(text) == members


@pytest.mark.parametrize(("text", "why"), INVALID)
def test_invalid_hcl_is_rejected_with_its_position(text: str, why: str) -> None:
    with pytest.raises(ValueError, match=r"line \d column") as caught:
        parse_hcl(text)
    assert why in str(caught.value)


@pytest.mark.integration
def test_consul_agrees(tmp_path: Path) -> None:
    """Consul's syntax errors name a position (``At 1:14``). Its other errors are about the settings."""
    consul = find_consul()
    for text in (*(text for text, _ in VALID), *(text for text, _ in INVALID)):
        file = tmp_path / "c.hcl"
        file.write_bytes(text.encode())
        result = subprocess.run(
            [consul, "validate", file], capture_output=True, text=True, check=False
        )
        rejected = (
            " At " in result.stdout + result.stderr
            or "parse error" in result.stdout + result.stderr
        )
        assert rejected == (text in dict(INVALID)), (text, result.stdout, result.stderr)


@given(st.text(alphabet='ab="{}[],\n\\$<E0 #/*-.', max_size=60))
def test_any_input_is_parsed_or_raises_value_error(text: str) -> None:
    try:
        parse_hcl(text)
    except ValueError:
        return


def test_long_unterminated_string_does_not_backtrack() -> None:
    with pytest.raises(ValueError, match="not closed"):
        parse_hcl('a = "' + "${x}" * 50_000)


def test_parsing_a_block_takes_few_function_calls() -> None:
    """An ACL policy may have thousands of blocks, and is parsed in one event-loop iteration."""
    with cProfile.Profile() as profile:
        members = parse_hcl('key "a" {\n  policy = "read"\n}\n' * 100)
    assert len(members["key"]) == 100
    assert pstats.Stats(profile).total_calls < 100 * 40
