"""Labels this pod while its node is the leader, so that a Service can select the leader.

This is enabled by ``kubernetes_leader_label``. The label can be outdated, because a partitioned leader
cannot remove it. That is safe: a former leader forwards or rejects requests like any other node.
"""

import asyncio
from collections.abc import Callable

import structlog

from kvnode.errors import ApiServerFailed
from kvnode.server.replication.kubernetes import ApiServer

_LOG = structlog.get_logger("kvnode.agent")

LABEL = "kvnode/leader"
INTERVAL_S = 0.5
"""The interval at which the node checks its own role. The check sends no request."""
RETRY_S = 5.0


class LeaderLabel:
    """Keeps the pod's leader label up to date."""

    def __init__(self, api: ApiServer, leads: Callable[[], bool]) -> None:
        self._api = api
        self._leads = leads
        self._value = ""
        """The label's current value, or empty if it is unknown."""
        self._problem = ""

    async def run(self) -> None:
        """Update the label until cancelled, and then set it to false."""
        try:
            while True:
                wanted = "true" if self._leads() else "false"
                if wanted != self._value and not await self._set_label(wanted):
                    await asyncio.sleep(RETRY_S)
                await asyncio.sleep(INTERVAL_S)
        finally:
            if self._value != "false":
                await self._set_label("false")

    async def _set_label(self, value: str) -> bool:
        self._value = ""
        try:
            await self._api.label_pod({LABEL: value})
        except ApiServerFailed as error:
            if str(error) != self._problem:
                self._problem = str(error)
                _LOG.warning("leader_label_failed", error=str(error))
            return False
        self._value, self._problem = value, ""
        _LOG.info("leader_label_set", value=value)
        return True
