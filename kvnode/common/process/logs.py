"""Configures the format and destination of log output, for structlog and the standard library's
loggers.

Each event is one line on stderr: a JSON object in a pod, or colored ``key=value`` pairs on a terminal.
An event has a constant name in the past tense (``node_started``) and fields (``node``, ``term``,
``index``). The log can also be copied to a file. Write errors are ignored, so a full disk loses log
lines but does not stop the node.
"""

import asyncio
import json
import logging
import os
import sys
from collections import UserString, deque
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from pathlib import Path
from typing import IO, Any, TextIO, cast

import structlog
from structlog.typing import EventDict

_MULTILINE_FIELDS = ("event", "exception", "stack")
_LEVELS = {
    "trace": logging.DEBUG,  # Consul's most verbose level; kvnode has nothing below debug
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warn": logging.WARNING,
    "error": logging.ERROR,
}
_FILE_NAME = "kvnode.log"
_LEVEL_NUMBERS = {name.lower(): number for name, number in logging.getLevelNamesMapping().items()}
_LEVEL_LABELS = {"warning": "WARN", "critical": "ERROR"}
_LEADING_FIELDS = ("timestamp", "level", "event", "node")
_NODE_ID_FIELDS = ("peer", "leader", "member", "to")
"""The fields that may hold a node ID."""
ACCESS_EVENT = "request_completed"
"""The event of the access log."""
_AUDIT_PREFIXES = (
    "access_",
    "object_changed",
    ACCESS_EVENT,
    "lock_lost",
    "check_status_changed",
    "service_deregistered",
)
"""The events that name keys, services or clients, which not every follower may read."""
FOLLOWER_LINES_MAX = 1000
"""The maximum number of lines that are buffered for one follower."""
RECENT_LINES_MAX = 1000
"""The number of past lines that a follower can request. It never receives past audit events."""


class _Tee:
    """A text stream that writes to stderr and an optional file, and ignores write errors."""

    def __init__(self) -> None:
        self.file: IO[str] | None = None

    def write(self, text: str) -> int:
        for stream in (sys.stderr, self.file):
            if stream is not None:
                # A full disk or a closed pipe: there is nowhere to report it.
                with suppress(OSError, ValueError):
                    stream.write(text)
                    stream.flush()
        return len(text)

    def flush(self) -> None:
        """Do nothing, because every ``write`` flushes."""


class LogFollower:
    """A client that streams the log. If it reads too slowly, lines are dropped and it gets their count."""

    __slots__ = ("_has_lines", "_lines", "_loop", "as_json", "level", "missed", "with_audit")

    def __init__(self, level: int, *, as_json: bool, with_audit: bool = True) -> None:
        """Follow events at ``level`` or above. Must be called on the event loop that reads the lines."""
        self.level = level
        self.as_json = as_json
        self.with_audit = with_audit
        self.missed = 0
        self._lines: deque[bytes] = deque()
        self._has_lines = asyncio.Event()
        self._loop = asyncio.get_running_loop()

    def put(self, line: bytes) -> None:
        """Buffer a line. Thread-safe."""
        if len(self._lines) >= FOLLOWER_LINES_MAX:
            self.missed += 1
        else:
            self._lines.append(line)
        with suppress(RuntimeError):  # the loop is closed, so there is no reader
            self._loop.call_soon_threadsafe(self._has_lines.set)

    async def take(self) -> bytes:
        """Wait for lines, and return all buffered ones."""
        await self._has_lines.wait()
        self._has_lines.clear()
        lines: list[bytes] = []
        while self._lines:
            lines.append(self._lines.popleft())
        missed, self.missed = self.missed, 0
        if missed:
            lines.append(b"%d lines were missed: they came faster than they were read\n" % missed)
        return b"".join(lines)


class Logs:
    """The logging configuration. There is one instance per process, because loggers are global."""

    def __init__(self, node: str, *, level: str, form: str, file: str) -> None:
        """Configure both structlog and ``logging``.

        Args:
            node: The node's name, which is added to every line.
            level: ``trace``, ``debug``, ``info``, ``warn`` or ``error``.
            form: ``json``, ``text``, or ``auto`` for text if stderr is a terminal and JSON otherwise.
            file: The path of a file that gets a copy, or empty. A directory means ``kvnode.log`` inside
                it.
        """
        self._node = node
        self._name_of: Callable[[str], str] = lambda _node_id: ""
        self._tee = _Tee()
        self._path = _file_path(file) if file else None
        self.problem = self.reopen()
        terminal = sys.stderr.isatty()
        text = form == "text" or (form == "auto" and terminal)
        last: Any = (
            structlog.dev.ConsoleRenderer(
                colors=terminal and self._path is None,
                # The default formatter prints local variables, which may include tokens and values.
                exception_formatter=structlog.dev.plain_traceback,
            )
            if text
            else structlog.processors.JSONRenderer(default=str)
        )
        self._level = logging.INFO
        self._followers: list[LogFollower] = []
        self._recent: deque[tuple[int, dict[str, Any]]] = deque(maxlen=RECENT_LINES_MAX)
        shared: list[Any] = [
            self._add_names,
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            structlog.processors.StackInfoRenderer(),
        ]
        if not text:
            shared.append(structlog.processors.format_exc_info)
        shared.append(_lead_with_summary)
        rendering = [_quote_unprintable, last] if text else [last]
        self._processors = [*shared, self._show_followers, *rendering]
        # aiohttp and asyncio log through the standard library.
        handler = logging.StreamHandler(self._tee)
        handler.addFilter(self._admit)
        handler.setFormatter(
            structlog.stdlib.ProcessorFormatter(
                foreign_pre_chain=[structlog.stdlib.add_logger_name, *shared],
                processors=[structlog.stdlib.ProcessorFormatter.remove_processors_meta, *rendering],
            )
        )
        logging.root.handlers[:] = [handler]
        self.set_level(level)

    def name_nodes_with(self, name_of: Callable[[str], str]) -> None:
        """Add the node's name to lines with a node ID. ``name_of`` returns "" for an unknown ID."""
        self._name_of = name_of

    def set_level(self, level: str) -> None:
        """Set the minimum level, including for existing loggers."""
        self._level = _LEVELS[level]
        self._configure()

    def _configure(self) -> None:
        """Enable the lowest level that the log or any follower needs; see ``_show_followers``."""
        number = min([self._level, *(follower.level for follower in self._followers)])
        logging.root.setLevel(max(number, logging.INFO))
        structlog.configure(
            processors=self._processors,
            wrapper_class=structlog.make_filtering_bound_logger(number),
            logger_factory=structlog.WriteLoggerFactory(cast("TextIO", self._tee)),
            # A cached logger would keep the level that it was first used with.
            cache_logger_on_first_use=False,
        )

    def reopen(self) -> str:
        """Open or reopen the log file, as after a rotation. Return an error message, or "" on success."""
        if self._path is None:
            return ""
        self.close()
        try:
            self._path.parent.mkdir(parents=True, exist_ok=True)
            self._tee.file = self._path.open("a", encoding="utf-8")
        except OSError as error:
            return f"{self._path}: {error.strerror}"
        return ""

    async def follow(
        self, level: str, as_json: bool, with_audit: bool = True, with_recent: bool = False
    ) -> AsyncGenerator[bytes]:
        """Yield new log lines, one or more at a time, until the generator is closed.

        Args:
            level: The minimum level, independent of the log's own level.
            as_json: Whether each line is a JSON object instead of human-readable text.
            with_audit: Whether to include the events that name keys, services or clients.
            with_recent: Whether to begin with the most recent lines.
        """
        follower = LogFollower(_LEVELS[level], as_json=as_json, with_audit=with_audit)
        self._followers.append(follower)
        self._configure()
        past = [event for number, event in self._recent.copy() if number >= follower.level]
        try:
            if with_recent and past:
                yield b"".join(_line(event, as_json=as_json) for event in past)
            while True:
                yield await follower.take()
        finally:
            self._followers.remove(follower)
            self._configure()

    def _show_followers(self, _logger: Any, method: str, event: EventDict) -> EventDict:
        """Pass an event to the followers, then drop it if it is below the log's own level."""
        number = _LEVEL_NUMBERS.get(str(event.get("level", method)), logging.INFO)
        self._show(number, event)
        if number < self._level:
            raise structlog.DropEvent
        return event

    def _admit(self, record: logging.LogRecord) -> bool:
        """Pass a standard library record to the followers, and return whether the log itself should get
        it.
        """
        if self._followers:
            level = record.levelname.lower()
            event = {"event": record.getMessage(), "logger": record.name, "level": level}
            self._show(record.levelno, event)
        return record.levelno >= self._level

    def _show(self, number: int, event: EventDict) -> None:
        is_audit = str(event.get("event")).startswith(_AUDIT_PREFIXES)
        if number >= logging.INFO and not is_audit and "timestamp" in event:
            # An exception would keep its frames alive.
            self._recent.append((number, {k: v for k, v in event.items() if k != "exc_info"}))
        for follower in list(self._followers):
            if number >= follower.level and (follower.with_audit or not is_audit):
                follower.put(_line(event, as_json=follower.as_json))

    def close(self) -> None:
        """Close the log file."""
        file, self._tee.file = self._tee.file, None
        if file is not None:
            file.close()

    def _add_names(self, _logger: Any, _method: str, event: EventDict) -> EventDict:
        event.setdefault("node", self._node)
        for field in _NODE_ID_FIELDS:
            if (node_id := event.get(field)) and (name := self._name_of(str(node_id))):
                event.setdefault(f"{field}_name", name)
        return event


def _quote_unprintable(_logger: Any, _method: str, event: EventDict) -> EventDict:
    """Keep control characters in fields from reaching a terminal.

    The text renderer prints a ``str`` without spaces verbatim, but other objects with ``repr``.
    """
    for name, value in event.items():
        if isinstance(value, str) and not value.isprintable() and name not in _MULTILINE_FIELDS:
            event[name] = UserString(value)
    return event


def _lead_with_summary(_logger: Any, _method: str, event: EventDict) -> EventDict:
    """Move the time, the level and the event's name to the front, so that JSON lines can be skimmed."""
    return {name: event[name] for name in _LEADING_FIELDS if name in event} | dict(event)


def _file_path(given: str) -> Path:
    """Return the log file's path. Consul manifests often name only its directory."""
    path = Path(given)
    if given.endswith(os.sep) or path.is_dir():
        return path / _FILE_NAME
    return path


def _line(event: EventDict, *, as_json: bool) -> bytes:
    """Format an event as one line, as ``consul monitor`` does."""
    shown = {name: value for name, value in event.items() if not name.startswith("_")}
    if as_json:
        return json.dumps(shown, default=str).encode() + b"\n"
    level = str(shown.pop("level", "info"))
    word = _LEVEL_LABELS.get(level, level.upper())
    stamp, name = shown.pop("timestamp", ""), shown.pop("event", "")
    shown.pop("node", None)
    fields = " ".join(f"{key}={value!r:.200}" for key, value in shown.items())
    colon = ": " if fields else ""
    return f"{stamp} [{word}]".encode() + f" {name}{colon}{fields}\n".encode("utf-8", "replace")
