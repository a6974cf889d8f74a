"""Reloads a running node's settings, on SIGHUP or through the HTTP API."""

import asyncio
from collections.abc import Callable
from typing import NamedTuple

import structlog

from kvnode.common.net.api_error import ApiError
from kvnode.common.process import systemd
from kvnode.common.process.logs import Logs
from kvnode.common.scheduling.tasks import spawn
from kvnode.server.agent.rejected_files import start_errors
from kvnode.server.agent.tasks.configured_services import ConfiguredServices
from kvnode.server.agent.tasks.security import Security
from kvnode.server.api.auth.enforcer import AccessControl
from kvnode.server.api.http.server.server import HttpServer
from kvnode.server.config import Config, LoadedConfig, SettingError

_LOG = structlog.get_logger("kvnode.agent")


class Reloadable(NamedTuple):
    """The settings with which the node has started, and the components that can change theirs."""

    config: Config
    security: Security
    access: AccessControl | None
    http: HttpServer
    services: ConfiguredServices


class Reloader:
    """Runs the reloads of one node. Those that are requested during the startup wait for ``enable``."""

    def __init__(
        self, config: Config, read: Callable[[], LoadedConfig], logs: Logs, stop: asyncio.Event
    ) -> None:
        self.config = config
        """The settings that the latest successful reload has read."""
        self.errors: list[str] = []
        """Why the node would not start with the configuration that the latest reload has read."""
        self._read = read
        self._logs = logs
        self._stop = stop
        self._is_enabled = asyncio.Event()
        self._tasks: set[asyncio.Task[list[str]]] = set()
        """The running reloads. The event loop keeps only weak references to tasks."""

    def enable(self, node: Reloadable) -> None:
        """Let reloads proceed, because the node has started."""
        self._node = node
        self._is_enabled.set()

    def begin(self) -> None:
        """Reload in the background."""
        task = spawn(self._reload(), name="reload")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def reload_or_raise(self) -> None:
        """Reload, and raise an ``ApiError`` that lists the parts that did not take effect."""
        if problems := await self._reload():
            raise ApiError(500, "\n".join(problems))

    async def _reload(self) -> list[str]:
        """Reload once the startup has finished, and report the outcome to systemd."""
        await self._is_enabled.wait()
        if self._stop.is_set():
            return ["the configuration was not reloaded: the node is stopping"]
        systemd.reloading()
        problems = ["internal error"]
        try:
            problems = await self._apply()
        finally:
            systemd.ready(f"running; reload failed: {problems[0]}" if problems else "running")
        return problems

    async def _apply(self) -> list[str]:
        """Reload the log settings, the log file, certificates, secrets, services and checks.

        Returns:
            A message for each part that did not take effect.
        """
        running, security, access, http, services = self._node
        try:
            loaded = self._read()
        except SettingError as error:
            _LOG.error("reload_refused", error=str(error))
            self.errors = [str(error)]
            return [f"the configuration was not reloaded: {error}"]
        self.errors = start_errors(running, loaded, security.advertised_host())
        problem = self._logs.reopen()
        self._logs.set_level(loaded.config.log_level)
        if access is not None:
            access.agent_tokens.configure(loaded.config)
        http.access_log.configure(loaded.config.access_log)
        http.clients.configure(loaded.config)
        self.config = loaded.config
        problems = [problem] if problem else []
        await security.poll(again=True)
        problems += security.problems
        services.change(loaded.definitions)
        problems += await services.wait(running.request_timeout_s)
        _LOG.info("settings_reloaded", log_level=loaded.config.log_level, problem=problem)
        return problems
