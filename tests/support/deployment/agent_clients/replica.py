"""One replica of an application that was written for a Consul agent of its own. It runs until SIGTERM.

Usage: python replica.py URL NAME ADDRESS KIND...

Each kind of client uses a service or a key prefix with the kind's name. The variable TOKEN sets the ACL
token, and HOST_HEADER replaces the ``Host`` header, as a proxy may. The output has a line for each failed
request and for each round of heartbeats. The file ``ready`` in the working directory shows that all
clients have registered.
"""

import json
import os
import signal
import sys
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.parse import urlsplit
from urllib.request import ProxyHandler, Request, build_opener

URL, NAME, ADDRESS, *KINDS = sys.argv[1:]
TTL = {"TTL": "10m"}
"""No check expires during a test, so every change of health is the effect of a request."""

opener = build_opener(ProxyHandler({}))
heartbeats: list[Callable[[], object]] = []
shutdown = ExitStack()


def call(path: str, body: object = None, *, url: str = URL, method: str = "PUT") -> Any:
    """Send a request on a new connection, so that it can arrive at any server."""
    headers = {"X-Consul-Token": os.environ.get("TOKEN", "")}
    if host := os.environ.get("HOST_HEADER"):
        headers["Host"] = host
    data = None if body is None else json.dumps(body).encode()
    request = Request(f"{url}/v1/{path}", data, headers, method=method)
    try:
        with opener.open(request, timeout=30) as response:
            return json.loads(response.read() or "null")
    except HTTPError as error:
        print("rejected", path, error.code, error.read(), flush=True)
    except OSError as error:
        print("failed", path, error, flush=True)
    return None


def member_urls() -> list[str]:
    cluster = urlsplit(URL)
    members = call("agent/members", method="GET")
    return [f"{cluster.scheme}://{member['Addr']}:{cluster.port}" for member in members]


def register(kind: str, service_id: str, address: str = ADDRESS, **fields: object) -> None:
    service = {"Name": kind, "ID": service_id, "Address": address, "Port": 8080}
    call("agent/service/register", service | fields)


def serve(kind: str, service_id: str, address: str = ADDRESS, url: str = URL) -> None:
    """Register through the cluster's address, and send heartbeats and the deregistration to ``url``."""
    register(kind, service_id, address, Check=TTL)
    heartbeats.append(partial(call, f"agent/check/pass/service:{service_id}", url=url))
    shutdown.callback(call, f"agent/service/deregister/{service_id}", url=url)


def lock(kind: str, checks: list[str], url: str = URL) -> None:
    if session := call("session/create", {"Checks": ["serfHealth", *checks]}, url=url):
        call(f"kv/{kind}/{NAME}?acquire={session['ID']}", NAME)


def start(kind: str) -> None:
    own_id = f"{kind}-{NAME}"
    match kind:
        case "ordinary" | "unlisted-alias":
            serve(kind, own_id)
        case "one-member":  # as through a port-forward
            member = member_urls()[0]
            serve(kind, own_id, url=member)
            call(f"agent/check/pass/service:{own_id}", url=member)
            lock(kind, [f"service:{own_id}"], url=member)
        case "each-member":  # as many Spring applications deregister
            register(kind, own_id)
            for member in member_urls():
                shutdown.callback(call, f"agent/service/deregister/{own_id}", url=member)
        case "maintenance":
            register(kind, own_id)
            call(f"agent/service/maintenance/{own_id}?enable=true", url=member_urls()[0])
            shutdown.callback(call, f"agent/service/deregister/{own_id}")
        case "shared-check":  # the application is down, so it sends no heartbeats
            register(kind, own_id)
            call("agent/check/register", {"Name": "api health", "ServiceID": own_id} | TTL)
            shutdown.callback(call, f"agent/service/deregister/{own_id}")
        case "shared-id":
            serve(kind, f"{kind}-8080")
        case "no-address":
            serve(kind, own_id, address="")
        case "no-ttl":
            lock(kind, [])
        case "own-check":
            call("agent/check/register", {"Name": own_id, "Status": "passing"} | TTL)
            lock(kind, [own_id])
            heartbeats.append(partial(call, f"agent/check/pass/{own_id}"))
            shutdown.callback(call, f"agent/check/fail/{own_id}")
        case _:
            raise ValueError(f"unknown kind of client: {kind}")


def main() -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    with shutdown:
        for kind in KINDS:
            start(kind)
        Path("ready").touch()
        while not signal.sigtimedwait([signal.SIGTERM], 0.5):
            for heartbeat in heartbeats:
                heartbeat()
            print("round", flush=True)


if __name__ == "__main__":
    main()
