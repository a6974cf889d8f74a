"""Runs one node in this process.

Exit codes: 0 after a signal, 1 when the node must stop (``errors.MustStop``) or could not start, 2 for
settings that cannot be used (``cli.commands.agent``).
"""

from __future__ import annotations

import asyncio
import ctypes
import gc
import os
import socket
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path

import structlog

from kvnode.agent.advice import advice
from kvnode.agent.agent import Agent
from kvnode.agent.process import Process
from kvnode.config import Config, Loaded, SettingError
from kvnode.errors import BadRequest, CorruptLog, MustStop
from kvnode.process.logs import Logs

_LOG = structlog.get_logger("kvnode.agent")

_SWITCH_INTERVAL_S = 0.0005
_M_MMAP_THRESHOLD = -3
"""From glibc's ``malloc.h``."""
_MAPPED_BYTES_MIN = 512 * 1024


def run_agent(loaded: Loaded, read_again: Callable[[], Loaded]) -> int:
    """Run one node until it is told to stop.

    Args:
        loaded: Settings, and the notices to log once logging works.
        read_again: Reads the settings anew, for SIGHUP.

    Returns:
        The exit code. A node that must stop at once does not return: it ends the process.
    """
    with _directory(loaded.config) as config:
        config = replace(config, node_name=config.node_name or socket.gethostname())
        logs = Logs(
            config.node_name,
            level=config.log_level,
            form=config.log_format,
            file=config.log_file,
        )
        if logs.problem:
            _LOG.warning("log_file_skipped", detail=logs.problem)
        for notice in loaded.notices:
            _LOG.warning(notice.event, detail=notice.detail)
        try:
            _tune_interpreter()
            _tune_allocator()
            with _pid_file(config.pid_file), asyncio.Runner(loop_factory=_new_loop()) as runner:
                process = Process(config, logs)
                agent = Agent(config, process, logs, read_again, loaded.definitions)
                try:
                    return runner.run(agent.run())
                except CorruptLog as error:
                    if not config.heal_corruption or not runner.run(agent.heal(error)):
                        raise
                    process.start_over()
        except (BadRequest, SettingError) as error:
            _LOG.error("settings_refused", error=str(error))
            return 2
        except MustStop as error:
            _LOG.error("node_cannot_start", error=str(error), advice=advice(error, config))
        except OSError as error:
            _LOG.error("node_cannot_start", error=str(error))
        finally:
            logs.close()
    return 1


def _new_loop() -> Callable[[], asyncio.AbstractEventLoop] | None:
    """Return uvloop's factory where it is installed: about twice as fast on the hot path."""
    try:
        import uvloop
    except ImportError:
        return None
    return uvloop.new_event_loop


def _tune_interpreter() -> None:
    """Tune settings of the interpreter that the whole process shares."""
    # After a sync, the disk thread needs the interpreter for microseconds. By default a busy event loop
    # may keep it waiting for 5 ms: thirty times as long as the sync.
    sys.setswitchinterval(_SWITCH_INTERVAL_S)
    # Requests leave no reference cycles (test_cycles.py). The default threshold of 700 would scan young
    # objects hundreds of times a second for nothing, and sometimes all objects, which causes a pause. With
    # these, a scan is of some 10,000 objects at most, also while a command builds a large batch. A scan of
    # all objects comes after two million new ones: that bounds what a cycle costs which was overlooked.
    gc.set_threshold(2_500, 3, 160)


def _tune_allocator() -> None:
    """Let freed blocks go back to the system; without effect where the allocator is not glibc's.

    Once a mapped block has been freed, glibc takes blocks of that size from its heap, and keeps twice as
    much free memory at the heap's end. After a snapshot or a long list that is tens of megabytes, for good.
    Setting the threshold ends this adaptation. It lies between asyncio's buffer for receiving (256 KiB),
    which is needed again at once, and the pieces of RocksDB's write buffers (1 MiB).
    """
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None) if sys.platform == "linux" else None
    if mallopt is not None:
        mallopt(_M_MMAP_THRESHOLD, _MAPPED_BYTES_MIN)


@contextmanager
def _directory(config: Config) -> Iterator[Config]:
    """Give ``--dev`` without a directory a temporary one for as long as it runs."""
    if config.data_dir:
        yield config
        return
    with tempfile.TemporaryDirectory(prefix="kvnode-dev-", ignore_cleanup_errors=True) as path:
        yield replace(config, data_dir=path)


@contextmanager
def _pid_file(name: str) -> Iterator[None]:
    """Keep the process id in a file while the node runs.

    Raises:
        OSError: It cannot be written.
    """
    if not name:
        yield
        return
    path, own = Path(name), f"{os.getpid()}\n"
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(own)
    try:
        yield
    finally:
        with suppress(OSError):
            if path.read_text() == own:
                path.unlink()
