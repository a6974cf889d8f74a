"""The base of the lived-in cluster's applications: a client that retries, and the limit on its delays."""

import asyncio
import json
from collections import Counter
from collections.abc import Callable, Container
from dataclasses import dataclass, field
from itertools import count
from typing import Any, ClassVar

from tests.suites.lived_in.balancer import Balancer
from tests.suites.lived_in.hosting import CLUSTER_HOST, TEAMS, Hosting, Streams, token_of
from tests.support.clock import derive
from tests.support.http.plain_http import NeverSent, NoResponse, StreamConnection
from tests.support.http.wire import Response

RETRY_S = 0.25


@dataclass(frozen=True)
class Timing:
    """The applications' settings, and the delay that they accept."""

    delay_max_s: float = 30.0
    """The limit for a request with its retries, and for a change to show. A server can take 12 s to
    notice that it lags, and the readiness probe needs another 10 s.
    """
    request_timeout_s: float = 3.0
    ttl_s: int = 15
    probe_interval_s: int = 2
    probe_timeout_s: int = 1


def now() -> float:
    return asyncio.get_running_loop().time()


@dataclass
class Environment:
    """The surroundings that all applications share, and their statistics."""

    hosting: Hosting
    balancer: Balancer
    timing: Timing
    seed: int
    numbers: count = field(default_factory=count)
    attempts: Counter[str] = field(default_factory=Counter)
    """The number of requests that were ``served`` and that ``failed``."""
    longest_s: dict[str, float] = field(default_factory=dict)
    """The longest delay of each kind."""
    on_served: Callable[[float], None] | None = None
    """Receives the seconds that each request took with its retries, except for blocking queries."""

    def check_delay(self, kind: str, since: float, problem: str) -> None:
        """Record that something has been outstanding ``since`` a time, and fail if that is too long."""
        delay_s = now() - since
        self.longest_s[kind] = max(delay_s, self.longest_s.get(kind, 0.0))
        assert delay_s <= self.timing.delay_max_s, f"after {delay_s:.0f} s, {problem}"

    def take_delays(self) -> str:
        """Describe the longest delays since the previous call."""
        delays = sorted(self.longest_s.items())
        self.longest_s.clear()
        return ", ".join(f"{kind} {seconds:.1f} s" for kind, seconds in delays)


class Client:
    """Sends one request at a time to the cluster's address, and reconnects after a failure."""

    def __init__(self, environment: Environment, token: str, pinned: int | None = None) -> None:
        """A ``pinned`` client stays with that server for as long as the server is ready."""
        self._environment = environment
        self._token = token
        self._pinned = pinned
        self._server: int | None = None
        self._connection = StreamConnection(self._connect, CLUSTER_HOST)
        self.close = self._connection.close
        self.is_timed = True
        """Whether ``Environment.on_served`` receives this client's requests."""

    async def _connect(self) -> Streams:
        balancer = self._environment.balancer
        is_pinned = self._pinned in balancer.ready
        self._server = self._pinned if is_pinned else balancer.choose(self._server)
        return await self._environment.hosting.connect(self._server)

    async def send(
        self,
        method: str,
        target: str,
        body: Any = b"",
        *,
        statuses: Container[int] = (200,),
        once: bool = False,
        wait_s: float = 0.0,
    ) -> Response:
        """Retry a request until it is served, and require one of the ``statuses``.

        With ``once``, an idempotency key keeps an abandoned attempt from taking effect later. ``wait_s``
        is the wait time of a blocking query, whose caller must check the delay itself.
        """
        environment = self._environment
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        headers = {"X-Consul-Token": self._token}
        if once:
            headers["Idempotency-Key"] = str(next(environment.numbers))
        timeout_s = environment.timing.request_timeout_s + wait_s * 17 / 16
        kind = "request" if self._pinned is None else "pinned request"
        began = now()
        while True:
            try:
                response = await self._connection.request(
                    method, target, data, timeout_s=timeout_s, headers=headers
                )
                outcome = f"{response.status} {response.body[:300]!r}"
                is_served = response.status < 500 and response.status != 429
            except (NeverSent, NoResponse) as error:
                outcome = str(error)
                is_served = False
            report = f"{method} {target} got {outcome} from server {self._server}"
            environment.attempts["served" if is_served else "failed"] += 1
            if not wait_s:
                environment.check_delay(kind, began, report)
            if is_served:
                assert response.status in statuses, report
                if environment.on_served and self.is_timed and not wait_s:
                    environment.on_served(now() - began)
                return response
            self.close()
            await asyncio.sleep(RETRY_S)

    async def put(self, target: str, body: Any = b"", *, once: bool = False) -> Any:
        """Send a PUT, and return the decoded response."""
        return json.loads((await self.send("PUT", target, body, once=once)).body or "null")

    async def get(self, target: str) -> Any:
        """Send a GET, and return the decoded response, or an empty list for 404."""
        response = await self.send("GET", target, statuses=(200, 404))
        return json.loads(response.body) if response.status == 200 else []


class Application:
    """One program of one team. It knows what the cluster must report, and raises ``AssertionError``."""

    pause_s: ClassVar[float]
    """The mean pause between two steps."""
    teams: ClassVar[tuple[str, ...]] = TEAMS
    """The teams that run this program."""

    def __init__(self, environment: Environment, team: str) -> None:
        self.environment = environment
        self.timing = environment.timing
        self.team = team
        self.rng = derive(environment.seed, f"application/{next(environment.numbers)}")
        self.client = Client(environment, token_of(team))
        self.steps = 0

    @property
    def server(self) -> int:
        """The server that the team's pinned clients use. Each of ``TEAMS`` has another one."""
        return TEAMS.index(self.team)

    async def begin(self) -> None:
        """Create the application's initial data."""

    async def step(self) -> None:
        """Do one round of work, and check the cluster's responses."""
        raise NotImplementedError

    def is_settled(self, moment: float) -> bool:
        """Return whether the cluster has shown all changes that the application made before a moment."""
        return True

    async def run(self) -> None:
        """Work until the task is cancelled."""
        try:
            await self.begin()
            while True:
                await self.step()
                self.steps += 1
                await asyncio.sleep(self.pause_s * self.rng.uniform(0.5, 1.5))
        finally:
            self.close()

    def close(self) -> None:
        self.client.close()
