"""Runs one node in this process.

The exit code is 0 after a graceful shutdown, 1 if the node could not start or had to stop
(``errors.MustStop``), and 2 for invalid settings.
"""

import asyncio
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

from kvnode.common.process.allocator import tuned_allocator
from kvnode.common.process.event_loop import loop_factory
from kvnode.common.process.launcher import die_with_parent
from kvnode.common.process.logs import Logs
from kvnode.errors import BadRequest, CorruptLog, MustStop
from kvnode.server.agent.agent import Agent, Observer
from kvnode.server.agent.failure.advice import advice
from kvnode.server.agent.process import Process
from kvnode.server.agent.startup.stored_name import node_name_of, stored_record
from kvnode.server.config import SETTINGS, Config, LoadedConfig, SettingError

_LOG = structlog.get_logger("kvnode.agent")

_SWITCH_INTERVAL_S = 0.0005


def run_agent(
    loaded: LoadedConfig,
    read_again: Callable[[], LoadedConfig],
    observer: Observer | None = None,
    control: Callable[[Process], None] | None = None,
) -> int:
    """Run one node until it is told to stop.

    Args:
        loaded: The settings, and the notices to log once logging is set up.
        read_again: Reloads the settings on SIGHUP.
        observer: A task to run while the node serves.
        control: Replaces the stop signals; see ``Process``.

    Returns:
        The exit code. After a fatal error the process exits without returning.
    """
    if loaded.config.startup_error:
        sys.stderr.write(f"kvnode: {loaded.config.startup_error}\n")
        return 2
    die_with_parent()
    with tuned_allocator(), _directory(loaded.config) as config:
        stored = stored_record(config)
        config = replace(config, node_name=node_name_of(config))
        has_adopted_name = stored is not None and stored.name != socket.gethostname()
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
            with (
                _pid_file(config.pid_file),
                asyncio.Runner(loop_factory=loop_factory()) as runner,
            ):
                process = Process(config, logs, control)
                agent = Agent(
                    config, process, logs, read_again, loaded.definitions, observer, loaded.paths
                )
                try:
                    return runner.run(agent.run(has_adopted_name=has_adopted_name))
                except CorruptLog as error:
                    if not config.heal_corruption or not runner.run(agent.heal(error)):
                        raise
                    if stored:  # the name was quarantined, but the node must replace its old member
                        os.environ[SETTINGS["node_name"].variable] = stored.name
                    process.start_over()
        except (BadRequest, SettingError) as error:
            _LOG.error("settings_refused", error=str(error))
            return 2
        except MustStop as error:
            _LOG.error(
                "node_cannot_start",
                reason=type(error).__name__,
                error=str(error),
                advice=advice(error, config),
            )
        except OSError as error:
            _LOG.error("node_cannot_start", error=str(error))
        finally:
            logs.close()
    return 1


def _tune_interpreter() -> None:
    """Tune the GIL switch interval and the garbage collector for the whole process."""
    # After a sync, the disk thread needs the GIL for microseconds. By default, a busy event loop could
    # make it wait for 5 ms, which is thirty times as long as the sync.
    sys.setswitchinterval(_SWITCH_INTERVAL_S)
    # Requests leave no reference cycles (test_cycles.py), so scanning their objects is in vain. The first
    # threshold is above what a thousand requests in progress allocate. A scan still covers about 40,000
    # objects at most, even while a command builds a large batch. A full collection follows every two
    # million allocations, which limits the cost of an overlooked cycle.
    gc.set_threshold(20_000, 0, 50)


@contextmanager
def _directory(config: Config) -> Iterator[Config]:
    """Provide a temporary data directory if ``--dev`` was given without one."""
    if config.data_dir:
        yield config
        return
    with tempfile.TemporaryDirectory(prefix="kvnode-dev-", ignore_cleanup_errors=True) as path:
        yield replace(config, data_dir=path)


@contextmanager
def _pid_file(name: str) -> Iterator[None]:
    """Keep the process ID in a file while the node runs.

    Raises:
        OSError: The file cannot be written.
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
