"""Log output, and clients that follow the log at their own level without affecting it."""

import asyncio
import json
import logging
import re
from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import structlog

from kvnode.common.process.logs import FOLLOWER_LINES_MAX, Logs
from kvnode.server.api.auth import audit
from tests.support.waiting import HANG_S

_LOG = structlog.get_logger("kvnode.test")


@pytest.fixture
def logs(tmp_path: Path) -> Iterator[Logs]:
    handlers, level = logging.root.handlers[:], logging.root.level
    made = Logs("n1", level="warn", form="json", file=str(tmp_path / "log"))
    yield made
    made.close()
    logging.root.handlers[:] = handlers
    logging.root.setLevel(level)
    structlog.reset_defaults()


def written(tmp_path: Path) -> list[str]:
    return [json.loads(line)["event"] for line in (tmp_path / "log").read_text().splitlines()]


async def begin(
    stack: AsyncGenerator[bytes],
) -> asyncio.Task[bytes]:
    """Start waiting for the next lines. The follower is registered when this returns."""
    task: asyncio.Task[bytes] = asyncio.create_task(anext(stack))  # type: ignore[arg-type]
    await asyncio.sleep(0)
    return task


async def test_follower_has_its_own_level(logs: Logs, tmp_path: Path) -> None:
    async with aclosing(logs.follow("debug", as_json=False)) as lines:
        task = await begin(lines)
        _LOG.debug("looked", term=3)
        _LOG.warning("stumbled", why="a 'stone'")
        text = (await asyncio.wait_for(task, HANG_S)).decode()
        first, second = text.splitlines()
        assert first.endswith("[DEBUG] looked: term=3")
        assert second.endswith("[WARN] stumbled: why=\"a 'stone'\"")
    _LOG.info("unheard")
    assert written(tmp_path) == ["stumbled"]


AUDIT_SOURCE = Path(audit.__file__).with_name("audit.py").read_text()
AUDIT_EVENTS = sorted(set(re.findall(r'_LOG\.\w+\(\s*"(\w+)"', AUDIT_SOURCE)))


@pytest.mark.parametrize("with_audit", [False, True])
@pytest.mark.parametrize(
    "event", ["lock_lost", "check_status_changed", "service_deregistered", *AUDIT_EVENTS]
)
async def test_names_of_applications_are_streamed_only_with_the_audit_log(
    logs: Logs, event: str, with_audit: bool
) -> None:
    async with aclosing(logs.follow("info", False, with_audit)) as lines:
        task = await begin(lines)
        _LOG.warning(event, key="private")
        _LOG.warning("stumbled")
        assert (b"private" in await asyncio.wait_for(task, HANG_S)) is with_audit


def test_line_begins_with_time_level_and_event(logs: Logs, tmp_path: Path) -> None:
    _LOG.warning("stumbled", why="a stone")
    logging.getLogger("library").warning("fell")
    lines = (tmp_path / "log").read_text().splitlines()
    assert [list(json.loads(line))[:3] for line in lines] == [["timestamp", "level", "event"]] * 2


def test_a_line_is_written_in_one_piece(logs: Logs, monkeypatch: pytest.MonkeyPatch) -> None:
    """The nodes of ``kvnode dev`` share a terminal, so their lines must not interleave."""
    pieces: list[str] = []
    monkeypatch.setattr("sys.stderr", SimpleNamespace(write=pieces.append, flush=lambda: None))
    _LOG.warning("stumbled")
    assert [piece[-1:] for piece in pieces] == ["\n"]


async def test_peer_name_is_logged_with_its_id(logs: Logs) -> None:
    """Operators know pod names, not node IDs."""
    logs.name_nodes_with(lambda node_id: "kvnode-2" if node_id == "6f1c" else "")
    async with aclosing(logs.follow("info", as_json=True)) as lines:
        task = await begin(lines)
        _LOG.info("peer_lost", peer="6f1c", to="elsewhere")
        found: dict[str, Any] = json.loads(await asyncio.wait_for(task, HANG_S))
        assert (found["peer"], found["peer_name"]) == ("6f1c", "kvnode-2")
        assert "to_name" not in found


async def test_json_lines_are_objects(logs: Logs) -> None:
    async with aclosing(logs.follow("info", as_json=True)) as lines:
        task = await begin(lines)
        _LOG.debug("too fine")
        _LOG.info("looked", data=b"\xff")
        found: dict[str, Any] = json.loads(await asyncio.wait_for(task, HANG_S))
        assert (found["event"], found["level"], found["node"]) == ("looked", "info", "n1")


@pytest.mark.parametrize("form", ["text", "json"])
async def test_a_traceback_shows_no_variables(logs: Logs, tmp_path: Path, form: str) -> None:
    logs = Logs("n1", level="warn", form=form, file=str(tmp_path / "other"))
    secret = "do-not-tell"
    try:
        len(5, key=secret[::-1])
    except TypeError:
        _LOG.exception("it_failed")
        logging.getLogger("aiohttp").exception("so did this")
    logs.close()
    text = (tmp_path / "other").read_text()
    assert text.count("TypeError") >= 2
    assert secret not in text


def test_text_log_escapes_control_characters(logs: Logs, tmp_path: Path) -> None:
    logs = Logs("n1", level="warn", form="text", file=str(tmp_path / "other"))
    _LOG.warning("it_failed", name="a\x1b[2J", plain="b")
    logs.close()
    assert "name='a\\x1b[2J' node=n1 plain=b" in (tmp_path / "other").read_text()


async def test_standard_library_loggers_reach_followers(logs: Logs, tmp_path: Path) -> None:
    async with aclosing(logs.follow("info", as_json=False)) as lines:
        task = await begin(lines)
        logging.getLogger("elsewhere").info("said %s", "something")
        assert b"[INFO] said something: logger='elsewhere'" in await asyncio.wait_for(task, HANG_S)
    assert written(tmp_path) == []


async def test_slow_follower_gets_the_number_of_dropped_lines(logs: Logs) -> None:
    async with aclosing(logs.follow("info", as_json=False)) as lines:
        task = await begin(lines)
        for number in range(FOLLOWER_LINES_MAX + 5):
            _LOG.info("counted", number=number)
        text = (await asyncio.wait_for(task, HANG_S)).decode()
        assert len(text.splitlines()) == FOLLOWER_LINES_MAX + 1
        assert "5 lines were missed" in text.splitlines()[-1]


async def test_lines_of_other_threads_arrive(logs: Logs) -> None:
    async with aclosing(logs.follow("info", as_json=False)) as lines:
        task = await begin(lines)
        await asyncio.to_thread(_LOG.info, "from afar")
        assert b"from afar" in await asyncio.wait_for(task, HANG_S)
