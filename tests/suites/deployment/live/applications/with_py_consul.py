"""An application that uses py-consul, which keeps its connection. See ``rotation.Applications``."""

import os
import select
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path

from consul import Check, Consul, ConsulException, NotFound

NAME, ADDRESS, TARGET = sys.argv[1:]
client = Consul(ADDRESS, 8500, token=os.environ["TOKEN"] or None, connections_timeout=3)
ids = [f"{NAME}-{health}-{kind}" for health in ("steady", "flaky") for kind in ("ttl", "http")]
session = ""


def hold_lock() -> None:
    global session
    if session:
        with suppress(NotFound):
            client.session.renew(session)
            client.kv.put(f"lock/{NAME}", NAME, acquire=session)
            return
    session = client.session.create(ttl=30, lock_delay=0)


def send_heartbeat(service_id: str) -> None:
    if not ("flaky" in service_id and Path("failing").exists()):
        client.agent.check.ttl_pass(f"service:{service_id}")


for port, service_id in enumerate(ids, 1):
    is_ttl = service_id.endswith("ttl")
    check = Check.ttl("30s") if is_ttl else Check.http(f"{TARGET}/{service_id}", "2s")
    client.agent.service.register("app", service_id, f"{NAME}.test", port, check=check)
while not select.select([sys.stdin], [], [], 1)[0]:
    for step in (hold_lock, *[partial(send_heartbeat, each) for each in ids[::2]]):
        with suppress(ConsulException, OSError):
            step()
for service_id in ids:
    client.agent.service.deregister(service_id)
client.session.destroy(session)
