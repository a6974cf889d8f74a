"""Frequently used commands import few modules. The tests count modules instead of measuring time."""

import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

HEAVY = {
    "aiohttp", "rich", "structlog", "cryptography", "rocksdict", "msgpack",
    "kvnode.server", "kvnode.common.tls",
}  # fmt: skip

QUICK = {
    "kvnode", "kvnode.cli", "kvnode.cli.formatting", "kvnode.cli.hints", "kvnode.cli.main",
    "kvnode.cli.fast_start.commands",
    "kvnode.cli.fast_start", "kvnode.cli.fast_start.request", "kvnode.cli.streams", "kvnode.errors",
    "kvnode.client", "kvnode.client.environment",
    "kvnode.common", "kvnode.common.text", "kvnode.common.text.decoding",
    "kvnode.cli.splitter", "kvnode.client.wording", "kvnode.cli.fast_start.key_api",
}  # fmt: skip
"""All modules outside the standard library that the fast-start commands import."""
PARSING = {"kvnode.client.results"}
"""The additional modules of commands that parse lists."""
SLOW_STANDARD = {"asyncio", "dataclasses", "inspect", "logging", "pathlib", "subprocess"}

RUN = """
import sys
before = set(sys.modules)
import atexit
from kvnode.cli.main import main
atexit.register(lambda: print(*set(sys.modules) - before, file=sys.stderr))
main(sys.argv[1:])
"""


@pytest.mark.parametrize(
    "words",
    ["kv put loading/q 1", "kv get --stale loading/q", "kv list loading/q", "kv delete loading/q"],
)
def test_fast_start_commands_import_little_more_than_an_http_client(
    cluster_of_one: str, words: str
) -> None:
    if "get" in words:
        run(cluster_of_one, "kv put loading/q 1")
    loaded = run(cluster_of_one, words)
    assert others(loaded) == QUICK
    assert loaded & SLOW_STANDARD == set()


@pytest.mark.parametrize("words", ["members", "kv list -o json loading/"])
def test_commands_that_parse_lists_add_only_the_result_types(
    cluster_of_one: str, words: str
) -> None:
    loaded = run(cluster_of_one, words)
    assert others(loaded) == QUICK | PARSING
    assert "asyncio" not in loaded


def others(loaded: set[str]) -> set[str]:
    """Return the modules that are not in the standard library."""
    return {name for name in loaded if name.split(".")[0] not in sys.stdlib_module_names}


@pytest.mark.parametrize("words", ["lock loading/lock true", "kv get --detailed loading/a"])
def test_client_commands_do_not_import_the_server_or_aiohttp(
    cluster_of_one: str, words: str
) -> None:
    if "get" in words:
        run(cluster_of_one, "kv put loading/a 1")
    loaded = run(cluster_of_one, words)
    assert "kvnode.client.network.plain" in loaded, "the command did not send a request"
    assert loaded & HEAVY == set()
    assert "lock" in words or loaded & {"_colorize", "lzma"} == set()
    assert ("typer" in loaded) == ("lock" not in words)


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize(
    "words",
    [
        "changes -n 0 --since 1h --timeout 10s --kind quota --kind limit",
        *("catalog services", "session list -o json", "health", "kv export loading/", "status"),
    ],
)
def test_plain_command_lines_do_not_import_pydantic(cluster_of_one: str, words: str) -> None:
    run(cluster_of_one, "kv put loading/a 1")
    assert "pydantic" not in run(cluster_of_one, words)


def run(address: str, words: str) -> set[str]:
    """Run a command that must succeed, and return the modules that it imported."""
    done = subprocess.run(
        [sys.executable, "-c", RUN, *words.split()],
        env=os.environ | {"KVNODE_HTTP_ADDR": address}, capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr[:2000]
    return set(done.stderr.splitlines()[-1].split())
