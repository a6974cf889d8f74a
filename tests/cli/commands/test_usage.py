"""``kvnode usage`` and ``kvnode quota``."""

import json
from collections import defaultdict
from collections.abc import Iterator

import pytest

from kvnode.common.net.documents.usage import describe_if_full
from tests.cli.shared_nodes import MANAGEMENT, Run

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _two_keys(admin: Run) -> Iterator[None]:
    admin("kv put team/a/1 xx")
    admin("kv put team/b/1 x")
    yield
    admin("quota delete team/")
    for key in ("a/1", "b/1", "c"):
        admin(f"kv delete team/{key}")


def rows(table: str) -> list[list[str]]:
    return [line.split() for line in table.splitlines()[1:]]


def test_quota_rejects_writes_until_it_is_deleted(admin: Run) -> None:
    admin("quota set /team/ --keys 2")
    assert rows(admin("quota list").stdout) == [["team/", "2", "2", "19", "-"]]
    assert "quota of 2 keys" in admin("kv put team/c x", 2).stderr
    admin("quota delete team/")
    admin("kv put team/c x")
    assert json.loads(admin("quota list -o json").stdout) == []


def test_quota_below_the_usage_is_set_with_a_warning(admin: Run) -> None:
    assert "warning" not in admin("quota set team/ --keys 2 --bytes 19").stderr
    warnings = admin("quota set /team/ --keys 1 --bytes 18").stderr
    assert "quota of keys (2 > 1)" in warnings
    assert "quota of bytes (19 > 18)" in warnings


@pytest.mark.parametrize(
    ("size", "expected"), [("4096", 4096), ("500kB", 500_000), ("2 gib", 2 << 30), ("1Mi", 1 << 20)]
)
def test_quota_accepts_units(admin: Run, size: str, expected: int) -> None:
    admin(f"quota set team/ --bytes '{size}'")
    (quota,) = json.loads(admin("quota list -o json").stdout)
    assert (quota["MaxKeys"], quota["MaxBytes"]) == (None, expected)


@pytest.mark.parametrize(
    ("flags", "code", "message"),
    [
        ("", 2, "needs a limit"),
        ("--bytes much", 2, "not a size"),
        ("--bytes 99999999TiB", 1, "bytes"),
    ],
)
def test_invalid_quota_is_not_stored(admin: Run, flags: str, code: int, message: str) -> None:
    assert message in admin(f"quota set team/ {flags}", code).stderr
    assert json.loads(admin("quota list -o json").stdout) == []


def test_usage_shows_folders_quotas_and_clients(admin: Run) -> None:
    admin("quota set team/ --keys 5")
    keys, tokens, addresses = admin("usage team/").stdout.split("\n\n")
    assert rows(keys) == [
        ["team/", "2", "19", "5", "-"],
        ["team/a/", "1", "10", "-", "-"],
        ["team/b/", "1", "9", "-", "-"],
    ]
    assert json.loads(admin("acl token read -self -o json").stdout)["AccessorID"] in tokens
    assert MANAGEMENT not in tokens
    assert [row[:2] for row in rows(addresses)] == [["solo", "127.0.0.1"]]


def test_usage_limit_keeps_the_largest_folder(admin: Run) -> None:
    usage = json.loads(admin("usage team/ --limit 1 -o json").stdout)
    assert [folder["Prefix"] for folder in usage["Keys"]["Children"]] == ["team/a/"]
    assert usage["Keys"]["Keys"] == 2


def test_clients_reports_that_its_list_is_cut_off(admin: Run) -> None:
    token = json.loads(admin("acl token create -o json --policy-name global-management").stdout)
    admin("quota list", token=token["SecretID"])
    assert "--limit shows more" in admin("usage --clients --limit 1").stderr
    assert admin("usage --clients").stderr == ""


def test_usage_hides_what_the_token_may_not_read(admin: Run) -> None:
    result = admin("usage", token="")
    assert "not shown without operator:read" in result.stderr
    assert rows(result.stdout) == [['""', "0", "0", "-", "-"]]


def test_usage_keeps_its_released_columns_first(admin: Run) -> None:
    header = admin("usage").stdout.split("\n\n")[1].split()[:8]
    assert (
        " ".join(header)
        == "node accessor connections watchers reads/s writes/s rejected/s description"
    )


def test_clients_are_shown_without_keys(admin: Run) -> None:
    tokens, addresses = admin("usage --clients").stdout.split("\n\n")
    assert "Initial Management Token" in tokens
    assert [row[0] for row in rows(addresses)] == ["127.0.0.1"]
    assert "takes no prefix" in admin("usage --clients team/", 2).stderr


def test_empty_cells_do_not_shift_the_columns(admin: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    unknown = defaultdict(str, Node="solo", Connections="0")
    monkeypatch.setattr("kvnode.cli.commands.usage._rows_by_node", lambda *_: [unknown])
    assert rows(admin("usage").stdout.split("\n\n")[1]) == [["solo", "-", "0", *["-"] * 10]]


def test_full_quota_is_listed_without_changing_the_exit_code(admin: Run) -> None:
    admin("quota set team/ --keys 100")
    assert "Quota:" not in admin("status").stdout
    assert json.loads(admin("status -o json").stdout)["full_quotas"] == []
    admin("quota set team/a/ --bytes 15")
    try:
        assert "quota of 15 bytes" in admin("kv put team/a/2 xx", 2).stderr
        description = "'team/a/' is nearly full (10 of 15 bytes)"
        assert f"Quota: {description}" in admin("status").stdout
        assert description in admin("usage").stderr
        assert "quota" not in admin("usage team/b/").stderr
        (quota,) = json.loads(admin("status -o json").stdout)["full_quotas"]
        assert quota["Prefix"] == "team/a/"
    finally:
        admin("quota delete team/a/")


@pytest.mark.parametrize(
    ("keys", "size", "keys_max", "bytes_max", "state"),
    [
        (0, 0, 1, 1, ""),
        (0, 0, 0, None, "full (0 of 0 keys)"),
        (1, 10, 2, 20, ""),
        (90, 900, 100, 1000, ""),
        (91, 910, 100, None, "nearly full (91 of 100 keys)"),
        (91, 910, None, 1000, "nearly full (910 of 1000 bytes)"),
        (1, 600, 100, 1000, "nearly full (600 of 1000 bytes)"),
        (5, 950, 4, 1000, "full (5 of 4 keys, 950 of 1000 bytes)"),
    ],
)
def test_quota_is_nearly_full_before_its_limit_is_reached(
    keys: int, size: int, keys_max: int | None, bytes_max: int | None, state: str
) -> None:
    description = describe_if_full(
        {"Prefix": "a/", "Keys": keys, "Bytes": size, "MaxKeys": keys_max, "MaxBytes": bytes_max}
    )
    assert description.partition(";")[0].removeprefix("'a/' is ") == state
