"""``/v1/sensitive``, and the marks that copies inherit."""

import pytest

from kvnode.common.sensitive import Marks
from kvnode.errors import BadArchive
from kvnode.server.api.backup.archive.sensitive import archived_marks
from kvnode.server.api.backup.archive.state import EXTRA
from kvnode.server.core.store.commands import sensitive
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.commands.sensitive import SetSensitive
from tests.support.replicas import ObservedReplica
from tests.support.server import HttpNode, Start
from tests.support.store.checks import check

MARKS = "/v1/sensitive"


async def token_with(node: HttpNode, rules: str) -> str:
    await node.request_json("PUT", "/v1/acl/policy", {"Name": "team", "Rules": rules})
    token = await node.request_json("PUT", "/v1/acl/token", {"Policies": [{"Name": "team"}]})
    return token["SecretID"]


@pytest.mark.parametrize(
    ("mark", "covered", "others"),
    [("a/b", "a/b a/b/ a/b/c/d", "a a/ a/bc b"), ("a/b/", "a/b/ a/b/c", "a/b a/bc/d")],
)
def test_mark_covers_its_folder_but_no_neighbor(mark: str, covered: str, others: str) -> None:
    keys = [*covered.split(), *others.split()]
    assert list(filter(Marks(frozenset({mark})).covers, keys)) == covered.split()


async def test_marks_are_recorded_and_leave_the_key_alone(node: HttpNode) -> None:
    await node.request_json("PUT", "/v1/kv/pw", "x")
    before = await node.request_json("GET", "/v1/kv/pw")
    assert [await node.request_json("PUT", f"{MARKS}/pw") for _ in "12"] == [True, False]
    assert await node.request_json("GET", MARKS) == ["pw"]
    assert await node.request_json("GET", "/v1/kv/pw") == before
    assert [await node.request_json("DELETE", f"{MARKS}/pw") for _ in "12"] == [True, False]
    assert await node.request_json("GET", MARKS) == []
    changes = (await node.request_json("GET", "/v1/changes?kind=sensitive"))["Changes"]
    assert [(each["Action"], each["Name"]) for each in changes] == [
        ("delete", "pw"),
        ("create", "pw"),
    ]
    for invalid in ("", "a" * 4097):
        assert (await node.request("PUT", f"{MARKS}/{invalid}")).status == 400


@pytest.mark.parametrize(
    ("marks", "request_line", "inherited"),
    [
        ("a/pw", "b?copy=a/pw", "b"),
        ("a/", "b?move=a/pw", "b"),
        ("a/pw", "b?copy=a/host", ""),
        ("a/pw", "b/?copy=a/&recurse", "b/pw"),
        ("a/pw a/later/", "b/?move=a/&recurse", "b/later/ b/pw"),
        ("a", "b/?copy=a/&recurse", "b/"),
        ("a/", "b-?copy=a/&recurse", "b-host b-pw"),
        ("a/", "?copy=a/&recurse", "host pw"),
        ("a/pw", "b?copy=a&recurse", "b/pw"),
        ("a/pw b/", "b/?copy=a/&recurse", ""),
        ("ab/", "b/?copy=a/&recurse", ""),
        ("a/pw", "a/host?copy=a/pw", ""),  # rejected, because the target exists
    ],
)
async def test_copy_inherits_the_mark_and_the_source_keeps_it(
    node: HttpNode, marks: str, request_line: str, inherited: str
) -> None:
    node.replica.apply(KvSet(b"a/pw", b"1"), KvSet(b"a/host", b"2"))
    node.replica.apply(*[SetSensitive(name, True) for name in marks.encode().split()])
    await node.request("PUT", f"/v1/kv/{request_line}")
    assert await node.request_json("GET", MARKS) == sorted(f"{marks} {inherited}".split())


async def test_copy_fails_if_its_mark_does_not_fit(node: HttpNode) -> None:
    size = sensitive.NAME_BYTES_MAX // 256
    names = [(b"%d" % number).ljust(size, b"x") for number in range(256)]
    node.replica.apply(KvSet(names[0], b"1"), KvSet(b"plain", b"2"))
    node.replica.apply(*[SetSensitive(name, True) for name in names])
    for path in (f"{MARKS}/b", f"/v1/kv/b?copy={names[0].decode()}"):
        response = await node.request("PUT", path)
        assert (response.status, b"sensitive marks" in response.body) == (409, True)
    assert (await node.request("GET", "/v1/kv/b")).status == 404
    assert (await node.request("PUT", "/v1/kv/b?copy=plain")).status == 200


async def test_acls_limit_marks_and_the_search_in_the_history(start: Start) -> None:
    node = await start(acls=True)
    rules = 'key_prefix "a/b/" {policy="write"} key "a/b/c/d" {policy="deny"}'
    token = await token_with(node, rules)
    node.replica.apply(*[SetSensitive(name, True) for name in (b"a", b"a/bc", b"z/")])

    async def status(method: str, name: str) -> int:
        return (await node.request(method, f"{MARKS}/{name}", token=token)).status

    assert [await status("PUT", name) for name in ("a/b/c", "a/b/x/", "z/y")] == [200, 200, 403]
    assert (await node.request("GET", MARKS, token=token)).json == ["a", "a/b/c", "a/b/x/"]
    assert [await status("DELETE", name) for name in ("a/b/c", "a/b/x/", "a")] == [403, 200, 403]

    keys = (b"a/b/1", b"a/b/c/d", b"a/b/2")
    node.replica.apply(*[KvSet(key, value) for value in (b"old", b"new") for key in keys])
    first = await node.request("GET", "/history/a/b/?pattern=old|new&limit=1", token=token)
    path = f"/history/a/b/?pattern=old|new&after={first.headers['x-kvnode-next-after']}"
    second = await node.request("GET", path, token=token)
    assert [each["Key"] for each in first.json + second.json] == ["a/b/1", "a/b/2"]
    assert (await node.request("GET", "/history/a/?pattern=x&after=a")).status == 400


@pytest.mark.real_time
@pytest.mark.interpreted
async def test_restore_adds_the_marks_of_the_archive_and_removes_none(
    node: HttpNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    longest = [f"{number:04}".ljust(255, "x") for number in range(sensitive.MARKS_MAX - 3)]
    with monkeypatch.context() as patch:  # counting them each time is slow
        patch.setattr(sensitive, "read_marks", lambda _: Marks())
        node.replica.apply(*[SetSensitive(name.encode(), True) for name in [*longest, "a", "b"]])
    archive = (await node.request("GET", "/v1/snapshot")).body
    node.replica.apply(
        SetSensitive(b"a", False), SetSensitive(b"c", True), SetSensitive(b"d", True)
    )
    assert (await node.request("PUT", f"{MARKS}/e")).status == 409
    assert b"too many sensitive marks" in (await node.request("PUT", "/v1/snapshot", archive)).body
    node.replica.apply(SetSensitive(b"d", False))
    assert (await node.request("PUT", "/v1/snapshot", archive)).status == 200
    assert await node.request_json("GET", MARKS) == [*longest, "a", "b", "c"]
    check(node.replica.store)


@pytest.mark.parametrize("names", [[b""], [1]])
def test_archive_with_an_invalid_mark_is_rejected(names: list[object]) -> None:
    with pytest.raises(BadArchive):
        archived_marks({EXTRA: {b"Sensitive": names}})


@pytest.mark.real_time
async def test_marks_are_rejected_while_a_rollback_is_possible(node: HttpNode) -> None:
    unmarked = (await node.request("GET", "/v1/snapshot")).body
    await node.request_json("PUT", f"{MARKS}/pw")
    marked = (await node.request("GET", "/v1/snapshot")).body
    async with HttpNode(ObservedReplica(level=8)) as older:
        assert b"once the upgrade is finished" in (await older.request("PUT", f"{MARKS}/pw")).body
        assert b"has sensitive marks" in (await older.request("PUT", "/v1/snapshot", marked)).body
        assert (await older.request("PUT", "/v1/snapshot", unmarked)).status == 200
        assert await older.request_json("GET", MARKS) == []


async def test_mark_of_a_denied_key_is_listed_only_if_it_covers_other_keys(start: Start) -> None:
    node = await start(acls=True)
    token = await token_with(node, 'key_prefix "a/" {policy="write"} key "a/pw" {policy="deny"}')
    node.replica.apply(SetSensitive(b"a/pw", True), SetSensitive(b"a/own", True))
    keys = (b"a/pw", b"a/aaaaaaaa", b"a/pwd", b"z/zzzz")
    node.replica.apply(*[KvSet(key, value) for key in keys for value in (b"1", b"2")])
    assert (await node.request("GET", MARKS, token=token)).json == ["a/own"]
    for method in ("PUT", "DELETE"):
        await node.request(method, "/v1/kv/a/pw/below")
        assert (await node.request("GET", MARKS, token=token)).json == ["a/own", "a/pw"]
