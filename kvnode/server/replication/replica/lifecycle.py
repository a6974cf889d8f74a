"""The life cycle of a node: four small state machines, and the questions that components ask about them.

Only this module changes a state. A component reports a ``Trigger``, and the machine that knows the event
moves along its table. An event that is missing from the current state's row is a bug, and stops the node
(RC-75). ``DESIGN.md`` has the diagram. There is no I/O here.
"""

from enum import Enum, auto
from typing import Final

from kvnode.errors import InvariantBroken


class RunState(Enum):
    """How far the process is from its end."""

    RUNNING = auto()
    STOPPING = auto()
    """A graceful shutdown has begun. The node still votes and serves (RC-57)."""
    DRAINING = auto()
    """Pending requests complete, but new ones are rejected."""
    STOPPED = auto()
    FAILED = auto()


class Participation(Enum):
    """The node's part in a cluster."""

    STARTING = auto()
    BOOTSTRAPPING = auto()
    JOINING = auto()
    MEMBER = auto()
    SUSPENDED = auto()
    """The node takes no part in Raft for the rest of this process. Only stale reads succeed."""


class Removal(Enum):
    """What the node knows about its removal from the cluster (RC-47)."""

    NONE = auto()
    LEAVING = auto()
    """A removal that the node has requested is committed, and is being written to its identity."""
    LEFT = auto()
    REMOVED = auto()
    """The cluster has removed the node without being asked."""


class Data(Enum):
    """The state of the store. Entries are applied only while it is ``INTACT`` (RC-38)."""

    INTACT = auto()
    RESTORING = auto()
    LOADING = auto()
    """A snapshot is being offered, received or installed. Stale reads continue on the old data."""
    DISCARDED = auto()
    """The data was given up to make space for a snapshot (RC-79)."""
    RELOADING = auto()
    """Both ``DISCARDED`` and ``LOADING``."""


class Trigger(Enum):
    """Something that has happened to the node."""

    SHUT_DOWN = auto()
    DRAIN = auto()
    STOP = auto()
    FAIL = auto()
    BOOTSTRAP = auto()
    JOIN = auto()
    BECOME_MEMBER = auto()
    SUSPEND = auto()
    BEGIN_LEAVE = auto()
    END_LEAVE = auto()
    REMOVE = auto()
    BEGIN_RESTORE = auto()
    END_RESTORE = auto()
    BEGIN_LOAD = auto()
    END_LOAD = auto()
    DISCARD = auto()
    INSTALL = auto()


_ENDS: Final[dict[Trigger, Enum]] = {
    Trigger.STOP: RunState.STOPPED,
    Trigger.FAIL: RunState.FAILED,
}
_LATE: Final = (Trigger.SHUT_DOWN, Trigger.DRAIN, Trigger.STOP)
"""The steps of a shutdown. They change nothing once the process has gone further."""
_JOINS: Final[dict[Trigger, Enum]] = {Trigger.JOIN: Participation.JOINING}
_SETTLES: Final[dict[Trigger, Enum]] = {
    Trigger.BECOME_MEMBER: Participation.MEMBER,
    Trigger.SUSPEND: Participation.SUSPENDED,
}
_FORMATION: Final = (Trigger.BOOTSTRAP, Trigger.JOIN, Trigger.BECOME_MEMBER)
"""The steps of joining a cluster. They do not end a suspension."""

TRANSITIONS: Final[dict[Enum, dict[Trigger, Enum]]] = {
    RunState.RUNNING: {Trigger.SHUT_DOWN: RunState.STOPPING, Trigger.DRAIN: RunState.DRAINING, **_ENDS},
    RunState.STOPPING: {Trigger.DRAIN: RunState.DRAINING, **_ENDS},
    RunState.DRAINING: {**dict.fromkeys(_LATE, RunState.DRAINING), **_ENDS},
    RunState.STOPPED: dict.fromkeys(_LATE, RunState.STOPPED),
    RunState.FAILED: dict.fromkeys(_LATE, RunState.FAILED),

    Participation.STARTING: {Trigger.BOOTSTRAP: Participation.BOOTSTRAPPING, **_JOINS, **_SETTLES},
    Participation.BOOTSTRAPPING: {**_JOINS, **_SETTLES},
    Participation.JOINING: {**_JOINS, **_SETTLES},
    Participation.MEMBER: _SETTLES,
    Participation.SUSPENDED: dict.fromkeys(_FORMATION, Participation.SUSPENDED),

    Removal.NONE: {Trigger.BEGIN_LEAVE: Removal.LEAVING, Trigger.REMOVE: Removal.REMOVED},
    Removal.LEAVING: {Trigger.END_LEAVE: Removal.LEFT},
    Removal.LEFT: {},
    Removal.REMOVED: {},

    Data.INTACT: {Trigger.BEGIN_RESTORE: Data.RESTORING, Trigger.BEGIN_LOAD: Data.LOADING},
    Data.RESTORING: {Trigger.END_RESTORE: Data.INTACT},
    Data.LOADING: {
        Trigger.DISCARD: Data.RELOADING, Trigger.INSTALL: Data.LOADING, Trigger.END_LOAD: Data.INTACT,
    },
    Data.DISCARDED: {Trigger.BEGIN_LOAD: Data.RELOADING},
    Data.RELOADING: {Trigger.INSTALL: Data.LOADING, Trigger.END_LOAD: Data.DISCARDED},
}  # fmt: skip
"""For each state, the events that are legal in it, and the state to which each one leads."""

_MACHINE_OF: Final = {event: type(state) for state, row in TRANSITIONS.items() for event in row}


class Lifecycle:
    """The states of one node. Its public attributes are derived from them, and are read-only."""

    def __init__(self, data: Data) -> None:
        """``data`` is the state in which crash recovery has left the store."""
        first: tuple[Enum, ...] = (RunState.RUNNING, Participation.STARTING, Removal.NONE, data)
        self._states: dict[type[Enum], Enum] = {type(state): state for state in first}
        self._reasons: dict[type[Enum], str] = {}
        self._derive()

    def handle(self, event: Trigger, reason: str = "") -> None:
        """Move the machine that knows ``event``. ``reason`` explains the new state to an operator.

        Raises:
            InvariantBroken: The event is illegal in the current state.
        """
        machine = _MACHINE_OF[event]
        old = self._states[machine]
        new = TRANSITIONS[old].get(event)
        if new is None:
            raise InvariantBroken(f"the event {event.name} is illegal in the state {old}")
        if new is not old:
            self._states[machine] = new
            self._reasons[machine] = reason or self._reasons.get(machine, "")
            self._derive()

    def explain_shutdown(self, reason: str) -> None:
        """Replace the reason of a graceful shutdown, to report what it waits for."""
        if not self.is_stopped:
            self._reasons[RunState] = reason

    def _derive(self) -> None:
        """Store the answers as attributes, because each request reads several of them."""
        process, participation, removal, data = self.states
        self.is_stopped = process in (RunState.STOPPED, RunState.FAILED)
        """Whether the node has stopped processing input."""
        self.is_suspended = participation is Participation.SUSPENDED
        self.is_removed = removal is not Removal.NONE
        self.has_left = removal is Removal.LEFT
        """Whether the node has stored a removal that it requested."""
        self.is_loading = data in (Data.LOADING, Data.RELOADING)
        self.is_restoring = data is Data.RESTORING
        self.has_data = data not in (Data.DISCARDED, Data.RELOADING)
        self.may_vote = not self.is_stopped and not self.is_suspended
        """Whether the node may take part in Raft."""
        self.may_serve = process in (RunState.RUNNING, RunState.STOPPING)
        """Whether the node accepts new requests."""
        self.may_apply = data is Data.INTACT
        self.may_load = data in (Data.INTACT, Data.DISCARDED)
        """Whether a snapshot may begin to replace the store."""

    @property
    def states(self) -> tuple[Enum, ...]:
        """The current state of each machine."""
        return tuple(self._states.values())

    @property
    def name(self) -> str:
        """The state as operators see it; see ``Status.state``."""
        return self._reported()[0]

    @property
    def reason(self) -> str:
        """Why the node is suspended, stopping, removed or has failed; otherwise empty."""
        return self._reasons.get(self._reported()[1], "")

    @property
    def is_running(self) -> bool:
        """Whether the node is a member, and nothing is about to end that."""
        return self.name == "running"

    def _reported(self) -> tuple[str, type[Enum]]:
        """Return the name of the most significant state, and its machine."""
        process, participation, removal, _ = self.states
        if removal in (Removal.LEFT, Removal.REMOVED):
            return "removed", Removal
        if process is not RunState.RUNNING:
            return "failed" if process is RunState.FAILED else "stopping", RunState
        is_member = participation is Participation.MEMBER
        return "running" if is_member else participation.name.lower(), Participation
