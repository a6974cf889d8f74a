"""Accounts for the use of a node by token and by address, so that overload affects its largest user first."""

from collections.abc import Callable
from itertools import islice
from typing import Final, NamedTuple, final

from kvnode.server.core.store.encoding.records import named

WINDOW_S: Final = 10.0
"""Rates are averaged over the current window and the previous one."""
READS: Final = 0
WRITES: Final = 1
REJECTED: Final = 2
DENIED: Final = 3
BYTES: Final = 4
_KINDS: Final = 5
WRITE_COST: Final = 4
"""The cost of a write, which every server stores. A read costs 1."""
BYTES_PER_COST: Final = 1024
IDLE_MAX: Final = 1_000
"""The number of users without a connection that are retained."""
IDLE_WINDOWS: Final = 12
"""A user without a connection is dropped after so many windows without a request."""
TOKENS_PER_ADDRESS_MAX: Final = 32
NO_TOKEN: Final = ""
DESCRIPTION_MAX: Final = 256
"""Reports show this many characters of a token's description."""
UNKNOWN_TOKENS: Final = "?"
"""The key of the row that counts all secrets that the node cannot attribute to a token."""
SAMPLED_KEY_BYTES_MAX: Final = 200
_SAMPLES_MAX: Final = 16
_COST_PER_SAMPLE: Final = 17
"""It is prime, so that a client's loop of requests is rarely sampled at the same step each time."""
_CANDIDATES: Final = 32


class Sample(NamedTuple):
    """A request that stands for the ``cost`` of its client since the previous sample."""

    window: int
    cost: int
    route: str
    """The method and the route's path."""
    key: bytes
    """The start of the key or prefix. Other names are omitted, because they may be secrets."""


@final
class Usage:
    """The share of one token or address. Tokens from logins with the same identity count as one."""

    def __init__(self, key: str) -> None:
        self.key: Final = key
        self.accessor = ""
        """The accessor ID of the token that was used last."""
        self.description = ""
        """That token's description, which names the client even after the token is deleted."""
        self.secret_hash = 0
        self.address = ""
        """The address at which a token was seen last."""
        self.tokens: Final[dict[str, None]] = {}
        """The keys of the tokens that were seen at an address, oldest first."""
        self.has_more_tokens = False
        self.connections = 0
        self.requests = 0
        """Requests in progress, including watchers."""
        self.watchers = 0
        """Blocking queries and endless streams."""
        self.samples: Final[list[Sample]] = []
        self.window = 0
        """The window of the latest activity."""
        self._unsampled_cost = 0
        self._sampled_window = -1
        self._current = [0] * _KINDS
        self._previous = [0] * _KINDS

    def count(self, kind: int, window: int, amount: int = 1) -> None:
        """Add to one of ``READS``, ``WRITES``, ``REJECTED``, ``DENIED`` and ``BYTES``."""
        if window > self.window:
            self.advance(window)
        self._current[kind] += amount

    def count_response(self, window: int, size: int, cost: int) -> bool:
        """Count the bytes of a request and its response. Return whether to ``sample`` the request."""
        if window > self.window:
            self.advance(window)
        self._current[BYTES] += size
        self._unsampled_cost += cost
        return self._unsampled_cost >= _COST_PER_SAMPLE or window != self._sampled_window

    def sample(self, route: str, key: bytes) -> None:
        """Retain a request in place of the oldest sample."""
        if len(self.samples) == _SAMPLES_MAX:
            del self.samples[0]
        key = key[:SAMPLED_KEY_BYTES_MAX]
        self.samples.append(named(Sample, (self.window, self._unsampled_cost, route, key)))
        self._unsampled_cost %= _COST_PER_SAMPLE
        self._sampled_window = self.window

    def rate(self, kind: int, now: float) -> float:
        """Return a count per second."""
        age = int(now // WINDOW_S) - self.window
        if age > 1:
            return 0.0
        total = self._current[kind] + (0 if age == 1 else self._previous[kind])
        return total / (WINDOW_S + now % WINDOW_S)

    def cost(self, now: float) -> float:
        """Estimate the load in small reads per second. A connection and a watcher count as one each."""
        requests = self.rate(READS, now) + WRITE_COST * self.rate(WRITES, now)
        transfer = self.rate(BYTES, now) / BYTES_PER_COST
        return self.connections + self.watchers + requests + self.rate(REJECTED, now) + transfer

    def advance(self, window: int) -> None:
        """Record activity in a window."""
        if window > self.window:
            self._previous = self._current if window == self.window + 1 else [0] * _KINDS
            self._current = [0] * _KINDS
            self.window = window


@final
class UsageTable:
    """The users that have a connection or recently had one."""

    def __init__(self) -> None:
        self.users: Final[dict[str, Usage]] = {}
        self._idle: Final[dict[str, Usage]] = {}
        self._by_secret_hash: Final[dict[int, Usage]] = {}
        self._window = 0

    def connect(self, key: str) -> Usage:
        """Count a connection of a user."""
        usage = self.users.get(key)
        if usage is None:
            usage = self.users[key] = Usage(key)
        self._idle.pop(key, None)
        usage.connections += 1
        return usage

    def disconnect(self, usage: Usage) -> None:
        """Release a connection. If too many users have none, those with the lowest cost are dropped."""
        usage.connections -= 1
        if not usage.connections:
            usage.advance(self._window)
            self._idle[usage.key] = usage
            if len(self._idle) > IDLE_MAX:
                self._drop_cheapest()

    def expire(self, window: int) -> None:
        """Drop the users that have been idle for ``IDLE_WINDOWS``."""
        if window != self._window:
            self._window = window
            for usage in list(self._idle.values()):
                if window - usage.window > IDLE_WINDOWS:
                    self._drop(usage)

    def record_secret(self, usage: Usage, secret: str) -> None:
        """Record the latest valid secret of a user, for ``former_owner``."""
        self._forget_secret(usage)
        usage.secret_hash = hash(secret)
        self._by_secret_hash[usage.secret_hash] = usage

    def former_owner(self, secret: str) -> Usage | None:
        """Return the row that reports the requests with an invalid secret. It must grant no capacity."""
        return self._by_secret_hash.get(hash(secret))

    def record_address(self, token: Usage | None, host: Usage) -> None:
        """Record that a token of this table, or a request without a token, was seen at an address."""
        if token is not None:
            token.address = host.key
        host.tokens[NO_TOKEN if token is None else token.key] = None
        if len(host.tokens) > TOKENS_PER_ADDRESS_MAX:
            keys = [key for key in host.tokens if key != NO_TOKEN]
            expired = [key for key in keys if key not in self.users]
            host.has_more_tokens = host.has_more_tokens or not expired
            for key in expired or keys[:1]:
                del host.tokens[key]

    def _drop_cheapest(self) -> None:
        now = self._window * WINDOW_S
        for usage in sorted(self._idle.values(), key=lambda each: each.cost(now))[: IDLE_MAX // 4]:
            self._drop(usage)

    def _drop(self, usage: Usage) -> None:
        del self._idle[usage.key], self.users[usage.key]
        self._forget_secret(usage)

    def _forget_secret(self, usage: Usage) -> None:
        # A newer token may have the secret.
        if self._by_secret_hash.get(usage.secret_hash) is usage:
            del self._by_secret_hash[usage.secret_hash]


@final
class Shares:
    """The items that each user holds of a limited resource. Finding the largest user takes constant time."""

    def __init__(self) -> None:
        self._held: dict[str, dict[object, Callable[[], bool]]] = {}
        self._by_count: dict[int, dict[str, None]] = {}
        self._most = 0

    def add(self, user: str, item: object, shed: Callable[[], bool]) -> None:
        """Record an item. ``shed`` releases it, or returns False if it must not be interrupted."""
        held = self._held.setdefault(user, {})
        before = len(held)
        held[item] = shed
        self._move(user, before, len(held))

    def remove(self, user: str, item: object) -> None:
        """Forget an item. Idempotent."""
        held = self._held.get(user)
        if held is not None and held.pop(item, None) is not None:
            self._move(user, len(held) + 1, len(held))
            if not held:
                del self._held[user]

    def shed_for(self, user: str) -> bool:
        """Release one of the largest user's items, unless ``user`` would then hold more than it.

        The newest go first. In a burst they may all be busy, so the oldest are tried next.
        """
        if self._most < len(self._held.get(user, {})) + 2:
            return False
        held = self._held[next(iter(self._by_count[self._most]))]
        newest = list(islice(reversed(held.values()), _CANDIDATES))
        for shed in newest + list(islice(held.values(), _CANDIDATES)):  # noqa: SIM110  # for mypyc
            if shed():
                return True
        return False

    def _move(self, user: str, before: int, after: int) -> None:
        if before:
            users = self._by_count[before]
            del users[user]
            if not users:
                del self._by_count[before]
        if after:
            self._by_count.setdefault(after, {})[user] = None
        if after > self._most or self._most not in self._by_count:
            self._most = after
