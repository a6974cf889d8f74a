"""The shell examples in the manual work as written, and print the output that the pages show."""

import json
import re
import shlex
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

import pytest

from tests.support.examples import run_example
from tests.support.waiting import HANG_S

ROOT = Path(__file__).parents[2]

NOT_RUN: Final = {
    "helm ": "needs Kubernetes; tests/suites/deployment",
    "kubectl ": "needs Kubernetes; tests/suites/deployment",
    "--cacert ca.crt": "needs Kubernetes; tests/suites/deployment",
    "s3://": "needs a cloud; tests/cli/archives/test_object_store.py",
    "kvnode acl ": "needs ACLs; tests/cli/commands/test_acl.py",
    "kvnode login ": "needs ACLs; tests/cli/commands/test_login.py",
    "kvnode agent ": "never exits, and contacts peers; tests/cli/commands/test_agent.py",
    "kvnode lock locks/backup": "needs the user's script; tests/cli/children/test_user_command.py",
    "make -j4": "needs the user's Makefile; tests/cli/children/test_user_command.py",
    "<node id>": "contains a placeholder",
    "transfer-leader": "needs three nodes; tests/cli/commands/test_kv_extensions.py",
    "dig ": "needs the port for DNS; tests/server/api/dns",
    "kvnode dev ": "binds ports that may be in use; tests/cli/commands/test_dev.py",
    "https://127.0.0.1:8500": "needs that cluster; tests/cli/commands/test_dev.py",
    "localhost:8500/\n": "needs a node with root_key; tests/server/api/http",
    "-N ": "never exits; tests/server/api/http",
    "--watch": "never exits; tests/cli/children/test_user_command.py",
    "kvnode sync app/": "never exits; tests/cli/children/test_user_command.py",
    "/upgrade/finalize": "needs a cluster of two versions; tests/suites/upgrades",
    "upgrade check /etc": "needs a host with an older node; tests/suites/deployment/test_systemd.py",
    "check-session": "needs a key, a lock and their indexes; tests/client/test_holding.py",
}
"""Substrings that exclude a command, with the reasons. A newline is appended before matching."""
OTHER_HOST: Final = re.compile(
    r"localhost:(?!8500\b)|://(?!localhost[:/])|(?<![\w/.-])(?!localhost\b)[\w-]+(\.[\w-]+)*:\d{2,5}\b"
    r"|[\w-]\.(example|com|io|net|org)\b|\b\d+\.\d+\.\d+\.\d+\b"
)
"""Matches any address but the test's node, so that no example ever contacts another host."""
DIFFERENT: Final = {
    "autopilot/health": "shows a cluster that is not healthy",
    "health/ready": "shows a node that is not ready",
    "cas=12": "the key has another index",
    "cas=0": "the key may already exist",
    "as_of=41": "the cluster has other indexes",
}
"""Substrings of commands whose output differs from the page in this test, with the reasons."""

FILES: Final = {
    "photo.jpg": "x",
    "settings.yaml": "db: {host: x}\nworkers: 4\n",
    "config/db/host": "x",
    "site.j2": "",
}
PREREQUISITES: Final = {"operations/restore.md": "operations/backup.md"}
"""Pages that use the files that the examples of another page create."""
KEYS: Final = ("app/a", "app/b", "app/c", "app/env/a", "app/workers", "live/x", "old")


class Example(NamedTuple):
    """A command and the first line of its output, which is empty if the page shows none."""

    command: str
    shown: str


def examples(page: str) -> Iterator[Example]:
    """Yield the examples of a page in their order."""
    # An indented line of a script is not an example of its own.
    text = re.sub(r"(?ms)^```sh\n.*?^```", "", (ROOT / "docs" / page).read_text())
    lines = text.splitlines()
    while lines:
        line = lines.pop(0)
        begin = re.match(r"(\$ )|    (?=(?:curl|kvnode|consul|dig|helm|kubectl) )", line)
        if begin is None:
            continue
        command = line[begin.end() :]
        while not _is_whole(command):
            command += "\n" + lines.pop(0)
        ends = not begin[1] or lines[0].startswith(("$ ", "```")) or command.startswith("cat ")
        yield Example(command, "" if ends else lines[0])


def is_run(command: str) -> bool:
    """Return whether this test can run the command."""
    if any(part in command + "\n" for part in NOT_RUN):
        return False
    # ``kvnode tls`` only writes host names into certificates and does not contact them.
    return command.startswith("kvnode tls ") or OTHER_HOST.search(command) is None


@pytest.mark.parametrize(
    "command",
    [
        "kvnode agent --data-dir x", "kvnode members --http-addr n1.example", "curl http://10.0.0.5/",
        "kvnode members --http-addr n1:8500", "curl https://kvnode.example.org/x", "curl 10.0.0.5:8500/kv/a",
        "curl localhost:8501/pods",
    ],
)  # fmt: skip
def test_commands_that_contact_other_hosts_are_not_run(command: str) -> None:
    assert not is_run(command)


def _is_whole(command: str) -> bool:
    try:
        shlex.split(command, comments=True)
    except ValueError:
        return False
    return not command.endswith("\\")


def _pattern(shown: str) -> str:
    """Return a regex for shown output. Numbers and spacing may vary, and JSON need only match in type."""
    if shown[0] in "[{":
        return re.escape(shown[0]) + ".*"
    return re.sub(r"\d+", r"-?\\d+", re.sub(r"(\\ )+", r"\\s+", re.escape(shown))).replace(
        "…", ".+"
    )


def run_page(page: str, address: str, folder: Path) -> list[str]:
    """Run a page's examples in a directory, and return a description of each failure."""
    for name, content in FILES.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(content)
    (folder / "kubectl").write_text("#!/bin/sh\ncat\n")
    (folder / "kubectl").chmod(0o755)
    wrong = []
    ids: dict[str, str] = {}
    for command, shown in examples(page):
        if not is_run(command):
            continue
        _store_keys(address)
        text = re.sub(r"(http://)?localhost:8500", address, command).replace("/etc/", "etc/")
        for there, here in ids.items():
            text = text.replace(there, here)
        done = run_example(text, {"KVNODE_HTTP_ADDR": address}, folder)
        output = done.stdout + done.stderr
        ids |= dict(zip(_ids(shown), _ids(output), strict=False))
        if "kv delete" in command and (hint := re.search(r"kv undo (\d+)", output)):
            # The manual's mistaken delete has the index 4711.
            ids |= {" 4711 ": f" {hint[1]} ", " 4710 ": f" {int(hint[1]) - 1} "}
        is_free = not shown or any(part in command for part in DIFFERENT)
        is_shown = is_free or any(map(re.compile(_pattern(shown)).fullmatch, output.splitlines()))
        if done.code or not is_shown:
            wrong.append(f"$ {text}\n{output[:500]}\nexpected: {shown}")
    return wrong


def _store_keys(address: str) -> None:
    body = json.dumps([{"KV": {"Verb": "set", "Key": key, "Value": "MQ=="}} for key in KEYS])
    request = urllib.request.Request(f"{address}/v1/txn", body.encode(), method="PUT")
    urllib.request.urlopen(request, timeout=HANG_S).close()


def _ids(text: str) -> list[str]:
    return re.findall(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}", text)


PAGES: Final = [
    str(page.relative_to(ROOT / "docs"))
    for page in sorted((ROOT / "docs").rglob("*.md"))
    if any(is_run(each.command) for each in examples(str(page)))
    # These need their own files and ACLs; tests/suites/procedures executes all of them.
    and page not in (ROOT / "docs/operations/promote.md", ROOT / "docs/operations/changes.md")
]


@pytest.mark.integration
@pytest.mark.parametrize("page", PAGES)
def test_page_examples_work(cluster_of_one: str, page: str, tmp_path: Path) -> None:
    if page in PREREQUISITES:
        assert run_page(PREREQUISITES[page], cluster_of_one, tmp_path) == []
    assert run_page(page, cluster_of_one, tmp_path) == []


def test_every_exclusion_matches_an_example() -> None:
    commands = [
        each.command + "\n"
        for page in (ROOT / "docs").rglob("*.md")
        for each in examples(str(page))
    ]
    parts = [*NOT_RUN, *DIFFERENT]
    assert [part for part in parts if not any(part in command for command in commands)] == []
