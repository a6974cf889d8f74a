"""Sensitive values in the output of the commands, against a running node."""

import json
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock
from urllib.request import Request, urlopen
from uuid import uuid4

import pytest
from typer.testing import CliRunner, Result

from kvnode.cli.app import app
from kvnode.client.sensitive import read_marks
from kvnode.errors import Timeout
from tests.cli.shared_nodes import Run
from tests.support.processes import Agent
from tests.support.waiting import HANG_S

SECRETS = ("tigerfish", "dGlnZXJmaXNo")
"""The start of every secret, and its base64."""


@pytest.fixture
def kv(run: Run) -> Iterator[Run]:
    """Run a ``kv`` command line, with a marked ``s/pw`` and an unmarked ``s/pwd`` that have changed once."""

    def kv(line: str, code: int = 0, stdin: str = "") -> str:
        done = run("kv", *shlex.split(line), stdin=stdin)
        assert done.exit_code == code, (line, done.output, done.exception)
        return done.output

    def remove_marks() -> None:
        for name in kv("sensitive list").splitlines():
            kv(f"sensitive remove {name}")

    remove_marks()
    kv("sensitive add s/pw")
    for number in "12":
        kv(f"put s/pw tigerfish{number}")
        kv(f"put s/pwd plainfish{number}")
    yield kv
    remove_marks()


def is_masked(text: str) -> bool:
    return "sensitive" in text and not any(secret in text for secret in SECRETS)


@pytest.mark.parametrize("output", ["text", "json"])
@pytest.mark.parametrize(
    ("line", "code"),
    [
        ("history s/pw", 0),
        ("changes s/ --initial -n 2", 0),
        ("grep -i 'TIGERFIS.|plain' s/ --history", 0),
        ("diff s/pw", 0),
        ("diff --recurse s/ t/", 1),
        ("diff --recurse t/ s/", 1),
        ("import --prefix s/ --dry-run --show-values pw=tigerfish3 pwd=plain3", 0),
        ("import --from s/ --prefix t/ --dry-run --show-values", 0),
        ("cp --recurse s/ t/ --dry-run --show-values", 0),
        ("mv s/pw t --dry-run --show-values", 0),
        ("delete --recurse s/ --dry-run --show-values", 0),
        ("undo {index} s/pw --dry-run", 0),
        ("rollback s/pw {before} --dry-run", 0),
        ("rollback --recurse s/ {before} --dry-run", 0),
        ("txn --dry-run --show-values", 0),
    ],
)
def test_value_is_displayed_only_on_request(kv: Run, line: str, code: int, output: str) -> None:
    index = json.loads(kv("get s/pw -o json"))["modify_index"]
    line, stdin = line.format(index=index, before=index - 1), "delete-tree s/"
    masked = kv(f"{line} -o {output}", code, stdin)
    assert is_masked(masked), masked
    assert ("plain" in masked) == ("s/pw" not in line)
    assert "tigerfish" in kv(f"{line} -o {output} --show-sensitive", code, stdin)


def test_reads_deliver_the_value_and_masked_json_has_none(kv: Run) -> None:
    assert kv("get s/pw") == "tigerfish2"
    assert SECRETS[1] in kv("export s/")
    entry = json.loads(kv("history s/pw -o json"))[0]["entry"]
    assert entry["sensitive"]
    assert entry.keys().isdisjoint({"value", "value_base64"})


def test_moved_and_deleted_keys_stay_masked(kv: Run) -> None:
    kv("mv s/pw s/moved")
    kv("delete s/moved")
    assert is_masked(kv("history s/pw"))
    assert is_masked(kv("history s/moved"))
    kv("sensitive remove s/moved")
    assert "tigerfish2" in kv("history s/moved")


@pytest.mark.parametrize(
    "line",
    [
        "undo {index}",
        "undo {index} {name}/old --force",
        "rollback --recurse {name}/ {before}",
        "rollback {name}/old {before}",
    ],
)
def test_key_that_is_moved_back_inherits_a_later_mark(
    kv: Run, cluster_of_one: str, line: str
) -> None:
    name = uuid4().hex
    kv(f"import {name}/old=tigerfish {name}/other=1")
    kv(f"mv {name}/old {name}/new")
    index = json.loads(kv(f"get {name}/new -o json"))["modify_index"]
    # Unlike the command, the API marks no former names.
    urlopen(
        Request(f"{cluster_of_one}/v1/sensitive/{name}/new", method="PUT"), timeout=HANG_S
    ).close()
    line = line.format(name=name, index=index, before=index - 1)
    assert is_masked(kv(f"{line} --dry-run"))
    assert f"{name}/old" not in kv("sensitive list")
    kv(line)
    assert kv("sensitive list").split() == [f"{name}/new", f"{name}/old", "s/pw"]


@pytest.mark.parametrize(("mark", "count", "former"), [("k0", 3, "k0"), ("", 40, "")])
def test_mark_covers_the_former_names(kv: Run, mark: str, count: int, former: str) -> None:
    name = uuid4().hex
    kv(f"import --prefix {name}/a/ " + " ".join(f"k{n}=tigerfish{n}" for n in range(count)))
    kv(f"mv --recurse {name}/a/ {name}/b/")
    kv(f"mv --recurse {name}/b/ {name}/c/")
    added = json.loads(kv(f"sensitive add {name}/c/{mark} -o json"))
    assert added["former"] == [f"{name}/a/{former}", f"{name}/b/{former}"]
    assert is_masked(kv(f"grep --history tigerfish0 {name}/"))


def test_mark_covers_the_former_name_in_an_overlapping_move(kv: Run) -> None:
    kv("import lap/x=tigerfish lap/in/x=plain")
    kv("mv --recurse --overwrite lap/ lap/in/")
    assert json.loads(kv("sensitive add lap/in/x -o json"))["former"] == ["lap/x"]


def test_later_mark_covers_the_key_in_a_backup(kv: Run, run: Run, tmp_path: Path) -> None:
    archive, export = tmp_path / "a.snap", tmp_path / "a.json"
    kv("import late/pw=tigerfish late/other=plain")
    assert run("snapshot", "save", str(archive)).exit_code == 0
    export.write_text(kv("export late/"))
    kv("sensitive add late/pw")
    lines = {f"import --prefix t/ {export} --dry-run --show-values": 0}
    for source in (f"@{archive}#late/", f"@{export}#late/"):
        lines[f"import --from {source} --prefix t/ --dry-run --show-values"] = 0
        lines |= {f"diff --recurse {source} t/": 1, f"diff --recurse t/ {source}": 1}
    for line, code in lines.items():
        shown = kv(line, code)
        assert (is_masked(shown), "plain" in shown) == (True, True), line
    kv(f"import --from @{export}#late/ --prefix t/")
    assert kv("sensitive list") == "late/pw\ns/pw\nt/pw\n"


def test_masked_entry_cannot_be_imported(kv: Run) -> None:
    entry = json.loads(kv("history s/pw -o json"))[0]["entry"]
    for document in (entry, [entry]):
        assert "--show-sensitive" in kv("import", 2, json.dumps(document))
    kv("import --prefix t/", 0, '{"key": "a", "sensitive": true}')
    assert kv("list").split() == ["s/pw", "s/pwd", "t/key", "t/sensitive"]


def test_feed_waits_for_the_marks(kv: Run) -> None:
    failures = [Timeout("no response")]

    async def fail_once(*arguments: Any) -> Any:
        if failures:
            raise failures.pop()
        return await read_marks(*arguments)

    with mock.patch("kvnode.cli.keys.masking.read_marks", fail_once):
        shown = kv("changes s/pwd --initial -n 1 -o json")
    assert ("plainfish2" in shown, failures) == (True, [])


def test_mark_that_would_have_no_effect_is_an_error(kv: Run) -> None:
    assert "not a pattern" in kv("sensitive add 's/*'", 1)
    assert "the mark is on s/pw" in kv("sensitive remove s/pw/", 1)
    assert "nothing changed" in kv("sensitive remove s/pwd")
    kv("put s/* x")
    kv("sensitive add 's/*'")


def test_grep_finds_earlier_values_and_purge_finds_the_url(kv: Run) -> None:
    kv("put s/leak hunter22")
    kv("put s/url pg://app:hunter22@db")
    kv("delete s/leak")
    assert kv("grep -l hunter22 s/") == "s/url\n"
    current, earlier = kv("grep -l --history hunter22 s/").split()
    key, _, index = earlier.partition("@")
    assert (current, kv(f"get {key} --as-of {index}")) == ("s/url", "hunter22")
    assert "the current value of s/url equals or contains" in kv("purge s/leak", 3)
    kv("delete s/url")
    kv("purge s/url")
    kv("grep --history hunter22 s/", 1)


def test_show_sensitive_alone_does_not_write(kv: Run) -> None:
    for line in ("delete s/pw", "rollback s/pw 1", "import s/pw=x"):
        assert "requires --dry-run" in kv(f"{line} --show-sensitive", 2)


def test_saved_promotion_is_masked_and_marks_the_target(kv: Run, tmp_path: Path) -> None:
    plan = tmp_path / "plan"
    kv("sensitive add s/own")
    review = kv(f"import --from s/ --prefix t/ --exclude own --show-values --out {plan}")
    assert "# marks t/pw as sensitive" in review
    assert is_masked(review)
    assert is_masked(kv(f"apply {plan} --dry-run --show-values"))
    assert "t/" not in kv("sensitive list")
    kv(f"apply {plan}")
    assert (kv("get t/pw"), kv("sensitive list")) == ("tigerfish2", "s/own\ns/pw\nt/pw\n")


def test_archive_carries_its_marks(kv: Run, run: Run, tmp_path: Path) -> None:
    archive = tmp_path / "a.snap"
    assert run("snapshot", "save", str(archive)).exit_code == 0
    kv("sensitive remove s/pw")
    assert is_masked(kv(f"diff --recurse @{archive}#s/ t/", 1))
    kv(f"import --from @{archive}#s/ --prefix t/")
    assert kv("sensitive list") == "t/pw\n"


def test_other_cluster_is_marked_before_it_has_the_values(
    kv: Run, admin: Run, cluster_of_one: str
) -> None:
    kv("sensitive add s/")
    admin(f"kv import --from {cluster_of_one}#s/ --prefix promoted/")
    [change] = json.loads(admin("changes --kind sensitive --name promoted/ -o json").stdout)[
        "changes"
    ]
    [revision] = json.loads(admin("kv history promoted/pwd -o json").stdout)
    assert revision["entry"]["sensitive"]
    assert change["index"] < revision["index"]
    admin("kv sensitive remove promoted/")
    admin("kv delete --recurse promoted/")


def test_everything_is_masked_if_the_marks_cannot_be_read(tmp_path: Path) -> None:
    flags = ("--dev", "--http-port=0", "--peer-port=0", "--http-block-endpoints=/v1/sensitive")
    with Agent(*flags, cwd=tmp_path) as node:
        env = {"KVNODE_HTTP_ADDR": node.ready()}

        def kv(line: str) -> Result:
            return CliRunner().invoke(app, ["kv", *line.split()], env=env)

        kv("put s/pw tigerfish")
        assert "all values are masked" in kv("history s/pw").stderr
        for line in (
            "history s/pw",
            "diff --recurse s/ t/",
            "import --from s/ --prefix t/ --dry-run --show-values",
        ):
            assert is_masked(kv(line).stdout), line
        feed = kv("changes s/ --initial -n 1 -o json")
        assert (feed.exit_code, feed.stdout, "--show-sensitive" in feed.stderr) == (2, "", True)
        assert is_masked(kv("changes s/ --initial -n 1").stdout)
        assert "marks of the source cannot be read" in kv("import --from s/ --prefix t/").stderr
        assert kv("get t/pw").exit_code == 1
        assert kv("import --from s/ --prefix t/ --force").exit_code == 0


@pytest.mark.parametrize(
    ("line", "code"),
    [
        ("import --prefix s/ --dry-run --show-values pw=tigerfish3 a=x:tigerfish3@db pwd=plain", 0),
        ("import --prefix s/ --dry-run --show-values pw=tigerfish2 a=none pwd=plain", 0),
        ("import --prefix s/ --exclude pw --dry-run --show-values a=none pwd=plain", 0),
        ("import --from s/ --prefix t/ --exclude pw --dry-run --show-values", 0),
        ("cp --recurse s/ t/ --dry-run --show-values", 0),
        ("delete --recurse s/ --dry-run --show-values", 0),
        ("diff --recurse s/ t/", 1),
        ("grep fish s/", 0),
    ],
)
def test_value_that_contains_a_sensitive_one_is_masked(kv: Run, line: str, code: int) -> None:
    kv("put s/a mysql://root:tigerfish2@db")
    text = kv(line, code)
    assert text.count("because it contains the value of a sensitive key") == 1
    for shown in (text, kv(f"{line} -o json", code)):
        assert (is_masked(shown), "plain" in shown) == (True, True), shown
    assert "root:tigerfish2" in kv(f"{line} --show-sensitive", code)


def test_saved_plan_and_search_mask_an_unchanged_or_earlier_secret(kv: Run, tmp_path: Path) -> None:
    plan = tmp_path / "plan"
    review = kv(f"import --prefix s/ --show-values --out {plan} a=root:tigerfish2@db")
    assert is_masked(review)
    assert kv(f"apply {plan} --dry-run --show-values") in review
    kv("put s/a root:tigerfish1@db")
    assert is_masked(kv("grep --history tigerfish1 s/"))


@pytest.mark.parametrize("common", ["true", "localhost"])
def test_short_or_common_sensitive_value_masks_no_other(kv: Run, common: str) -> None:
    shown = kv(f"import --prefix s/ --dry-run --show-values pw={common} a=x:{common}")
    assert f"+x:{common}" in shown


def test_new_mark_reports_how_many_keys_it_covers(kv: Run) -> None:
    assert "covers no key yet" in kv("sensitive add s/p")
    assert "covers 1 key" in kv("sensitive add s/pw")
    assert json.loads(kv("sensitive add s/ -o json"))["keys"] == 2
