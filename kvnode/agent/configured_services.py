"""Registers the services and checks of this node's configuration files, and removes them when they are gone
from there.

As in Consul, that happens at the start and after a reload; what is changed through the API in between stays.
The data directory remembers what came from files: anything else on this node is not touched.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import Any, Final

import structlog

from kvnode.catalog import definitions as bodies
from kvnode.catalog.field_rules import NO_SCRIPTS
from kvnode.config import Definition
from kvnode.disk.atomic_file import write_atomically
from kvnode.disk.files import OsFileSystem
from kvnode.errors import BadRequest, KvnodeError, LevelTooLow
from kvnode.net.api_error import Refusal
from kvnode.replica.facade import ReplicaFacade
from kvnode.replica.futures import wait_for
from kvnode.store.commands.base import check_command
from kvnode.store.commands.catalog import Deregister, Register
from kvnode.store.encoding.catalog import fold
from kvnode.store.results import Refused

_LOG = structlog.get_logger("kvnode.agent")

FILE: Final = "configured-services.json"
"""In the data directory: kind and id of what came from files."""
LOOK_S: Final = 0.25
RETRY_S: Final = 5.0

Named = tuple[str, str]
"""``service`` or ``check``, and the id in lower case, as the registry compares them."""


class ConfiguredServices:
    """Keeps the registry equal to the definitions of one node."""

    def __init__(
        self,
        replica: ReplicaFacade,
        node: str,
        directory: str,
        definitions: Sequence[Definition],
    ) -> None:
        """``directory``: the data directory."""
        self._replica = replica
        self._node = node
        self._directory = directory
        self._definitions = definitions
        self._changed = asyncio.Event()
        self._faulty: set[Named] = set()
        """What the files name and cannot be registered as they say."""

    def change(self, definitions: Sequence[Definition]) -> None:
        """The files were read again."""
        self._definitions = definitions
        self._changed.set()

    async def run(self) -> None:
        """Register and remove, at once and after each change, until cancelled."""
        while True:
            self._changed.clear()
            waiting = list(self._readable())
            named = {name for _, command in waiting for name in _names(command)}
            problem = ""
            while not self._changed.is_set():
                try:
                    await self._apply(waiting, named)
                    break
                except KvnodeError as error:
                    if str(error) != problem:
                        problem = str(error)
                        _LOG.info("configured_services_delayed", reason=problem)
                    await asyncio.sleep(RETRY_S)
            await self._changed.wait()

    async def _apply(self, waiting: list[tuple[Definition, Register]], named: set[Named]) -> None:
        """Make the registry say what the files say.

        Args:
            waiting: What is still to be registered; what is done is taken out.
            named: All that the files name.

        Raises:
            KvnodeError: It is not possible now, or not for all.
        """
        before = await asyncio.to_thread(self._remembered)
        if not named and not before:
            return
        # The leader registers this member first.
        while self._replica.store.registry().node(self._node) is None:  # noqa: ASYNC110
            await asyncio.sleep(LOOK_S)
        # Whatever happens on the way, the next start knows what it may have to remove.
        await asyncio.to_thread(self._remember, named | before)
        refusal: LevelTooLow | None = None
        for one in waiting.copy():
            definition, command = one
            try:
                result = await wait_for(partial(self._replica.write, command))
            except LevelTooLow as error:  # after the upgrade; the others need not wait for that
                refusal = error
                continue
            except BadRequest as error:  # it exceeds a limit, so a retry would fail too
                _warn(definition, str(error))
                waiting.remove(one)
                continue
            if isinstance(result.value, Refused):
                if refusal is not None:  # it may be a check of a service that waits
                    continue
                _warn(definition, result.value.key.decode("utf-8", "replace"))
            waiting.remove(one)
        gone = {name for name in before - named if not self._is_faulty(*name)}
        for kind, row_id in sorted(gone):
            removal = (
                Deregister(self._node, service_id=row_id)
                if kind == "service"
                else Deregister(self._node, check_id=row_id)
            )
            await wait_for(partial(self._replica.write, removal))
        await asyncio.to_thread(self._remember, named | before - gone)
        if refusal is not None:
            raise refusal

    def _is_faulty(self, kind: str, row_id: str) -> bool:
        """Whether there is a mistake in a definition, or in that of a check's service. What was registered
        by it before stays: a mistake takes no service out of use.
        """
        if (kind, row_id) in self._faulty:
            return True
        if kind == "service":
            return False
        check = self._replica.store.registry().check(self._node, row_id)
        owner = check.service_id if check is not None else ""
        return owner != "" and ("service", _folded(owner)) in self._faulty

    def _readable(self) -> Iterator[tuple[Definition, Register]]:
        """Yield what can be registered, services first: checks may refer to them."""
        self._faulty.clear()
        for definition in sorted(self._definitions, key=lambda one: one.kind != "service"):
            try:
                body = json.dumps(definition.body).encode()
                if definition.kind == "service":
                    command = bodies.agent_service(body, self._node, replace_checks=False)
                else:
                    command = bodies.agent_check(body, self._node)
                check_command(command)
            except (Refusal, BadRequest, TypeError, ValueError) as error:
                no_scripts = "script checks are not implemented"
                _warn(definition, no_scripts if str(error) == NO_SCRIPTS else str(error))
                self._faulty.add((definition.kind, _folded(str(_name_of(definition)))))
            else:
                # A restart of the node says nothing about the service.
                yield definition, command._replace(keep_status=True)

    def _remembered(self) -> set[Named]:
        path = f"{self._directory}/{FILE}"
        try:
            with open(path, encoding="utf-8") as file:
                return {(kind, row_id) for kind, row_id in json.load(file)}
        except FileNotFoundError:
            return set()
        except (OSError, TypeError, ValueError) as error:
            _LOG.warning("configured_services_forgotten", path=path, reason=str(error))
            return set()

    def _remember(self, named: Iterable[Named]) -> None:
        data = json.dumps(sorted(named)).encode()
        write_atomically(OsFileSystem(), self._directory, FILE, data)


def _names(command: Register) -> Iterator[Named]:
    if command.service is not None:
        yield "service", _folded(command.service.service_id)
    for check in command.checks:
        yield "check", _folded(check.check_id)


def _folded(name: str) -> str:
    return fold(name).decode("utf-8", "surrogateescape")


def _warn(definition: Definition, reason: str) -> None:
    """The node starts all the same: it holds the cluster's data."""
    name = _name_of(definition)
    _LOG.warning(
        f"{definition.kind}_not_registered", name=name, file=definition.where, reason=reason
    )


def _name_of(definition: Definition) -> Any:
    """Return the id in a definition, or else its name, as far as it has any."""
    body = definition.body if isinstance(definition.body, dict) else {}
    members = {name.lower(): value for name, value in body.items()}
    return members.get("id") or members.get("name")
