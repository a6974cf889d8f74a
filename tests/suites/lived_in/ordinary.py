"""Clients that know only the cluster's address, and keep their connection after an error.

They cannot fail over, so their listings and locks survive only if a broken server disconnects them.
"""

import asyncio
from contextlib import closing

import consul

from tests.suites.lived_in.application import Application, Environment, now
from tests.suites.lived_in.balancer import relay
from tests.suites.lived_in.hosting import CLUSTER_HOST, Streams, token_of
from tests.support.http.plain_http import NeverSent, NoResponse, StreamConnection
from tests.support.listener import Listener

CHECK_TTL_S = 30
SESSION_TTL_S = 15
RENEWAL_S = 10.0
RETRY_S = 1.0


class OrdinaryInstance(Application):
    """Renews a TTL check and a session. Another client, which does fail over, verifies the result.

    The balancer sends it to the team's server whenever that is ready, which is the worst case.
    """

    pause_s = 2.0
    timeout_s = 30.0
    """The default of py-consul."""

    def __init__(self, environment: Environment, team: str) -> None:
        super().__init__(environment, team)
        self.service_id = f"{team}-{type(self).__name__}"
        self.check_id = f"service:{self.service_id}"
        self._lock = f"/v1/kv/{team}/locks/{self.service_id}"
        self._connection = StreamConnection(self.connect, CLUSTER_HOST)
        self._connected_to: int | None = None
        self._renewed_at = 0.0
        self._error = ""

    async def connect(self) -> Streams:
        balancer = self.environment.balancer
        self._connected_to = self.server if self.server in balancer.ready else balancer.choose()
        return await self.environment.hosting.connect(self._connected_to)

    def disconnect(self) -> None:
        self._connection.close()

    async def renew(self) -> str:
        """Send one heartbeat and one renewal. Return the error, or an empty string."""
        headers = {"X-Consul-Token": token_of(self.team)}
        for path in (f"agent/check/pass/{self.check_id}", f"session/renew/{self.session}"):
            try:
                response = await self._connection.request(
                    "PUT", f"/v1/{path}", timeout_s=self.timeout_s, headers=headers
                )
            except (NeverSent, NoResponse) as error:
                return str(error)
            if response.status != 200:
                return f"{response.status} {response.body.decode()}"
        return ""

    async def run(self) -> None:
        async with asyncio.TaskGroup() as self._tasks:
            await super().run()

    async def begin(self) -> None:
        service = {
            "ID": self.service_id,
            "Name": f"{self.team}-api",
            "Address": self.environment.hosting.instance_ip,
            "Check": {"TTL": f"{CHECK_TTL_S}s", "Status": "passing"},
        }
        await self.client.put("/v1/agent/service/register", service)
        created = await self.client.put("/v1/session/create", {"TTL": f"{SESSION_TTL_S}s"})
        self.session = created["ID"]
        assert await self.client.put(f"{self._lock}?acquire={self.session}")
        self._tasks.create_task(self._keep_renewing())

    async def _keep_renewing(self) -> None:
        due_at = now()
        while True:
            if self._connected_to != self.server and self.server in self.environment.balancer.ready:
                self.disconnect()  # so that the server has a client when its next fault begins
                due_at = now()
            if now() >= due_at:
                self._error = await self.renew()
                if not self._error:
                    self.environment.check_delay("renewal", due_at, f"{self.service_id} renewed")
                    self._renewed_at = now()
                    due_at = now() + RENEWAL_S
            await asyncio.sleep(RETRY_S)

    async def step(self) -> None:
        listing = await self.client.get(f"/v1/health/service/{self.team}-api?passing")
        passing = [entry["Service"]["ID"] for entry in listing]
        (lock,) = await self.client.get(self._lock)
        cause = f"its last error from server {self._connected_to} is {self._error!r}"
        assert self.service_id in passing, f"{self.service_id} lost its listing; {cause}"
        assert lock.get("Session") == self.session, f"{self.service_id} lost its lock; {cause}"

    def is_settled(self, moment: float) -> bool:
        is_renewing = self._renewed_at > max(0.0, moment - RENEWAL_S)
        return is_renewing and self._connected_to == self.server

    def close(self) -> None:
        super().close()
        self.disconnect()


class PyConsulInstance(OrdinaryInstance):
    """Renews with unmodified py-consul, through a TCP relay on loopback. It cannot be simulated."""

    async def run(self) -> None:
        async with asyncio.TaskGroup() as relays:

            def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
                relays.create_task(relay(self.connect, reader, writer))

            server = await asyncio.start_server(accept, "127.0.0.1", 0)
            self._consul = consul.Consul(
                *server.sockets[0].getsockname(),
                token_of(self.team),
                connections_timeout=self.timeout_s,
            )
            self._consul.http.session.headers["Host"] = CLUSTER_HOST
            with closing(Listener(server)):
                await super().run()

    def disconnect(self) -> None:
        self._consul.http.session.close()

    async def renew(self) -> str:
        try:
            await asyncio.to_thread(self._consul.agent.check.ttl_pass, self.check_id)
            await asyncio.to_thread(self._consul.session.renew, self.session)
        except (consul.ConsulException, OSError) as error:
            return repr(error)
        return ""
