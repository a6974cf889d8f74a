"""HCL means here what it means to Consul, whose own reader is asked where there is one."""

from __future__ import annotations

import cProfile
import pstats
import subprocess
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvnode.config.hcl import parse_hcl
from tests.consul_clients.programs import find_consul

READ: list[tuple[str, Any]] = [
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
REFUSED = [
    ("datacenter = foo", "line 1 column 14"),
    ('datacenter: "x"', "line 1 column 11"),
    ('datacenter "x"', "= or { must follow datacenter"),
    ('a = 1\nretry_join = ["a" "b"]', "line 2 column 19"),
    ('datacenter = "a\nb"', "not closed on its line"),
    ("ports { http = 1", "a name was expected"),
    ("/* a", "a comment is not closed"),
    ("a = <<EOF\nb", "not closed by a line"),
    ('a = "\\q"', "no escape"),
    ("= 1", "a name was expected"),
    ("}", "a name was expected"),
]


@pytest.mark.parametrize(("text", "members"), READ)
def test_what_consul_reads_is_read(text: str, members: dict[str, Any]) -> None:
    assert parse_hcl(text) == members


@pytest.mark.parametrize(("text", "why"), REFUSED)
def test_what_is_no_hcl_is_refused_by_its_place(text: str, why: str) -> None:
    with pytest.raises(ValueError, match=r"line \d column") as caught:
        parse_hcl(text)
    assert why in str(caught.value)


@pytest.mark.slow
def test_consul_agrees(tmp_path: Path) -> None:
    """A syntax error names a place (``At 1:14``); what comes later is about meaning."""
    consul = find_consul()
    for text in (*(text for text, _ in READ), *(text for text, _ in REFUSED)):
        file = tmp_path / "c.hcl"
        file.write_bytes(text.encode())
        said = subprocess.run(
            [consul, "validate", file], capture_output=True, text=True, check=False
        )
        refused = " At " in said.stdout + said.stderr or "parse error" in said.stdout + said.stderr
        assert refused == (text in dict(REFUSED)), (text, said.stdout, said.stderr)


@given(st.text(alphabet='ab="{}[],\n\\$<E0 #/*-.', max_size=60))
def test_any_text_is_read_or_refused(text: str) -> None:
    try:
        parse_hcl(text)
    except ValueError:
        return


def test_a_long_text_that_is_not_closed_costs_little() -> None:
    with pytest.raises(ValueError, match="not closed"):
        parse_hcl('a = "' + "${x}" * 50_000)


def test_a_block_takes_few_calls() -> None:
    """A policy may have thousands, and is read in one turn of the loop."""
    with cProfile.Profile() as profile:
        members = parse_hcl('key "a" {\n  policy = "read"\n}\n' * 100)
    assert len(members["key"]) == 100
    assert pstats.Stats(profile).total_calls < 100 * 40
