"""Moves snapshot archives between Consul and kvnode in both directions, also with the Consul CLI."""

import asyncio
import json
import os
import random
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.age import find_age, key_file
from tests.support.consul import find_consul
from tests.support.http.wire import Wire

pytestmark = pytest.mark.integration

PATH = "/v1/snapshot"


@pytest.fixture
async def theirs(consul: Wire) -> AsyncIterator[Wire]:
    yield consul
    await consul.close()


async def fill(wire: Wire, rng: random.Random) -> None:
    """Create every kind of key and session that an archive can hold."""
    for number in range(120):
        flags = rng.choice((0, 1, 42, 2**64 - 1))
        value = rng.randbytes(rng.choice((0, 1, 10, 40, 300, 70_000)))
        await wire("PUT", f"/v1/kv/app/{number:03}?flags={flags}", value)
    for name in ("%C3%A7%20x", "a:b", "deep/er/and/deeper", "z", "z/"):
        await wire("PUT", f"/v1/kv/{name}", b"v")
    await wire("PUT", "/v1/kv/gone", b"v")
    await wire("DELETE", "/v1/kv/gone")
    await wire("DELETE", "/v1/kv/app/00?recurse")
    await wire("PUT", "/v1/session/create", b'{"NodeChecks":[],"Name":"spare"}')
    for number in range(6):
        members: dict[str, Any] = {
            "Name": f"session {number}",
            "NodeChecks": [],
            "LockDelay": f"{number}s",
            "Behavior": rng.choice(("release", "delete")),
        }
        if number % 2:
            members["TTL"] = "3600s"
        session = (await wire("PUT", "/v1/session/create", json.dumps(members))).json["ID"]
        for _ in range(number % 3 + 1):
            path = f"/v1/kv/lock/{number}"
            assert (await wire("PUT", f"{path}?acquire={session}", b"held")).body == b"true"
            if number == 5:
                await wire("PUT", f"{path}?release={session}", b"free")


async def content(wire: Wire) -> tuple[list[dict[str, Any]], list[dict[str, Any]]]:
    """Return the keys and sessions without their indexes."""
    keys = (await wire("GET", "/v1/kv/?recurse")).json
    sessions = (await wire("GET", "/v1/session/list")).json
    for item in (*keys, *sessions):
        del item["CreateIndex"], item["ModifyIndex"]
    return keys, sessions


async def locks_are_held(wire: Wire) -> int:
    """Check that each lock still belongs to its holder, and that no other session can acquire it."""
    # Use an existing session, because after a restore Consul does not know its own node for a minute.
    sessions = (await wire("GET", "/v1/session/list")).json
    other = next(session["ID"] for session in sessions if session["Name"] == "spare")
    held = 0
    for entry in (await wire("GET", "/v1/kv/lock/?recurse")).json:
        holder = entry.get("Session")
        if holder:
            held += 1
            path = f"/v1/kv/{entry['Key']}"
            assert (await wire("PUT", f"{path}?acquire={other}", b"x")).body == b"false"
            assert (await wire("PUT", f"{path}?acquire={holder}", b"held")).body == b"true"
    return held


async def move(source: Wire, target: Wire) -> None:
    saved = await source("GET", PATH)
    assert (saved.status, saved.headers["content-type"]) == (200, "application/x-gzip")
    restored = await target("PUT", PATH, saved.body)
    assert (restored.status, restored.body) == (200, b""), restored
    assert await content(source) == await content(target)


async def test_keys_and_sessions_survive_a_round_trip(theirs: Wire, ours: Wire) -> None:
    """Keys, flags, lock indexes and sessions are equal, and locks stay held in both systems."""
    rng = random.Random(8)
    await ours("PUT", "/v1/kv/before", b"goes away")
    await fill(theirs, rng)
    await move(theirs, ours)
    assert await locks_are_held(ours) == 5
    for number in range(30):
        key = f"/v1/kv/app/{rng.randrange(20, 200):03}"
        if number % 3:
            await ours("PUT", f"{key}?flags={number}", rng.randbytes(50))
        else:
            await ours("DELETE", key)
    session = (await ours("PUT", "/v1/session/create", b'{"NodeChecks":[],"TTL":"90s"}')).json["ID"]
    await ours("PUT", f"/v1/kv/lock/new?acquire={session}", b"x")
    await move(ours, theirs)
    assert await locks_are_held(theirs) == 6
    await move(theirs, ours)
    await move(ours, theirs)


@pytest.mark.gate
async def test_external_registrations_survive_a_round_trip(theirs: Wire, ours: Wire) -> None:
    looks = {"TCP": "h:1", "Interval": "5s", "DeregisterCriticalServiceAfter": "90s"}
    weights = {"Passing": 3, "Warning": 2}
    body = {
        "ID": "40e4a748-2192-161a-0510-9bf59fe950b5",
        "Node": "db-1",
        "Address": "10.0.0.7",
        "NodeMeta": {"a": "b"},
        "TaggedAddresses": {"lan": "10.0.0.8"},
        "Service": {"ID": "pg-1", "Service": "pg", "Tags": ["x"], "Port": 1, "Weights": weights},
        "Checks": [
            {"CheckID": "c", "Name": "c", "ServiceID": "pg-1", "Definition": looks},
            {"CheckID": "n", "Name": "n", "Status": "passing", "Output": "o"},
        ],
    }
    assert (await theirs("PUT", "/v1/catalog/register", json.dumps(body))).body == b"true"
    await theirs("PUT", "/v1/kv/a", b"1")

    async def registered(wire: Wire) -> Any:
        found = (await wire("GET", "/v1/health/service/pg")).json
        for item in (found[0]["Node"], found[0]["Service"], *found[0]["Checks"]):
            del item["CreateIndex"], item["ModifyIndex"]
        return found

    first = await registered(theirs)
    await move(theirs, ours)
    assert await registered(ours) == first
    await theirs("PUT", "/v1/catalog/deregister", b'{"Node":"db-1"}')
    await move(ours, theirs)
    assert await registered(theirs) == first


@pytest.mark.gate
async def test_prepared_queries_survive_a_round_trip(theirs: Wire, ours: Wire) -> None:
    service = {"Service": "pg", "Tags": ["!old"], "Near": "_agent", "NodeMeta": {"a": "b"}}
    template = {"Type": "name_prefix_match", "Regexp": "^geo-(.*)$"}
    await theirs("PUT", "/v1/kv/a", b"1")
    for members in (
        {"Name": "db-read", "Service": service, "DNS": {"TTL": "9s"}},
        {"Name": "geo-", "Template": template, "Service": {"Service": "${match(1)}"}},
    ):
        assert (await theirs("POST", "/v1/query", json.dumps(members))).status == 200

    async def queries(wire: Wire) -> Any:
        found = (await wire("GET", "/v1/query")).json
        for query in found:
            del query["CreateIndex"], query["ModifyIndex"]
        return sorted(found, key=lambda query: query["Name"])

    first = await queries(theirs)
    assert len(first) == 2
    await move(theirs, ours)
    assert await queries(ours) == first
    for query in first:
        await theirs("DELETE", f"/v1/query/{query['ID']}")
    await move(ours, theirs)
    assert await queries(theirs) == first


@pytest.mark.gate
async def test_index_after_a_restore_exceeds_both_indexes(theirs: Wire, ours: Wire) -> None:
    """In kvnode, the index also never decreases during the restore."""
    for source, target in ((theirs, ours), (ours, theirs)):
        for _ in range(20):
            await source("PUT", "/v1/kv/busy", os.urandom(4))
        await target("PUT", "/v1/kv/busy", b"before")
        known = (await source("GET", PATH)).index
        former = (await target("GET", "/v1/kv/busy")).index
        await move(source, target)
        between = (await target("GET", "/v1/kv/busy")).index
        await target("PUT", "/v1/kv/busy", b"after")
        after = (await target("GET", "/v1/kv/busy")).index
        if target is ours:
            assert max(known, former) < between < after
        else:
            assert after > max(known, former)


async def run(*words: str, program: str = "") -> tuple[int, str]:
    process = await asyncio.create_subprocess_exec(
        program or find_consul(),
        *words,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    out, _ = await asyncio.wait_for(process.communicate(), 60)
    assert process.returncode is not None
    return process.returncode, out.decode()


async def test_consul_cli_saves_inspects_and_restores(ours: Wire, tmp_path: Path) -> None:
    """The CLI uploads the archive with chunked encoding."""
    find_consul()
    await fill(ours, random.Random(3))
    before = await content(ours)
    address = f"-http-addr=http://{ours.host}:{ours.port}"
    file = tmp_path / "backup.snap"
    code, output = await run("snapshot", "save", address, str(file))
    assert (code, "Saved and verified snapshot to index" in output) == (0, True), output
    code, output = await run("snapshot", "inspect", str(file))
    assert code == 0, output
    assert output.split()[:2][0] == "ID"
    await ours("DELETE", "/v1/kv/?recurse")
    code, output = await run("snapshot", "restore", address, str(file))
    assert (code, output.strip()) == (0, "Restored snapshot")
    assert await content(ours) == before
    code, output = await run("snapshot", "save", "-stale", address, str(file))
    assert code == 0, output
    file.write_bytes(file.read_bytes()[:-20])
    code, output = await run("snapshot", "restore", address, str(file))
    assert code == 1
    assert "Unexpected response code: 500 (failed to" in output
    assert await content(ours) == before


@pytest.mark.gate
async def test_age_decrypts_an_archive_that_consul_restores(
    theirs: Wire, ours: Wire, tmp_path: Path
) -> None:
    """The opposite direction works too: kvnode restores an archive of Consul's that age encrypted."""
    age, key = find_age(), key_file(tmp_path)
    plain, encrypted = str(tmp_path / "backup.snap"), str(tmp_path / "backup.snap.age")
    consul, kvnode = (f"--http-addr=http://{wire.host}:{wire.port}" for wire in (theirs, ours))

    async def check(program: str, *words: str) -> None:
        code, output = await run(*words, program=program)
        assert code == 0, output

    await fill(ours, random.Random(5))
    save = ("-m", "kvnode", "snapshot", "save", kvnode, "--recipient", key.public)
    await check(sys.executable, *save, encrypted)
    await check(age, "--decrypt", "--identity", key.file, "--output", plain, encrypted)
    await check(find_consul(), "snapshot", "restore", consul, plain)
    assert await content(theirs) == await content(ours)

    await theirs("PUT", "/v1/kv/only-in-consul", b"v")
    await check(find_consul(), "snapshot", "save", consul, plain)
    await check(age, "--armor", "--recipient", key.public, "--output", encrypted, plain)
    restore = ("-m", "kvnode", "snapshot", "restore", kvnode, "--identity", key.file)
    await check(sys.executable, *restore, "--allow-skipped", encrypted)
    assert await content(ours) == await content(theirs)


async def test_invalid_archives_get_the_same_errors(theirs: Wire, ours: Wire) -> None:
    good = (await theirs("GET", PATH)).body
    for body in (b"", b"hello, this is no archive", good[: len(good) // 2], good[:20]):
        response = await theirs("PUT", PATH, body)
        mine = await ours("PUT", PATH, body)
        assert (mine.status, mine.text) == (response.status, response.text)
