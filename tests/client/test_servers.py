"""The recipes of docs/reference/python-servers.md, from an installed wheel, under real servers.

All servers share one cluster and its outages. The test installs them into an environment of its own.
"""

import os
import random
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from urllib.request import urlopen

import pytest

from kvnode.client import ServiceInstance, SyncKvnodeClient
from kvnode.testing import Cluster
from tests.support.ports import free_ports
from tests.support.waiting import HANG_S, block_until, fetch

pytestmark = pytest.mark.timeout(1800)
ROOT = Path(__file__).parents[2]
GUNICORN = "gunicorn wsgi:app --workers 2 --bind 127.0.0.1:{port}"
COMMANDS = {
    "sync": GUNICORN,
    "recycled": f"{GUNICORN} --max-requests 20",
    "threads": f"{GUNICORN} --threads 4",
    "gevent": f"{GUNICORN} -k gevent",
    "preload": f"{GUNICORN} --preload",
    "gevent-preload": f"{GUNICORN} -k gevent --preload",
    "patched-preload": f"{GUNICORN} -k gevent --preload -c patched.py",
    "uvicorn": "uvicorn asgi:app --workers 2 --host 127.0.0.1 --port {port}",
    "celery": "celery -A tasks worker --pool prefork --concurrency 2 --without-mingle --without-gossip",
}
FILES = {
    "wsgi.py": """
import os, shop

def app(environ, start_response):
    if environ["PATH_INFO"] == "/must-sell":
        shop.sell()
    if environ["PATH_INFO"] == "/sell":
        with shop.suppress(shop.NotNow):
            shop.sell()
            with shop.SyncKvnodeClient() as second:
                second.leader()
    with shop.suppress(ModuleNotFoundError):
        from django.utils.asyncio import async_unsafe

        async_unsafe(len)("")  # like Django's ORM, this fails if the thread has a running event loop
    start_response("200 OK", [])
    return [f"{os.getpid()} {shop.config.get('price', '0')}".encode()]
""",
    "asgi.py": """
import async_shop, os
from starlette.applications import Starlette
from starlette.responses import Response
from starlette.routing import Route

async def view(request):
    if request.url.path == "/must-sell":
        await async_shop.sell()
    if request.url.path == "/sell":
        with async_shop.suppress(async_shop.NotNow):
            await async_shop.sell()
    return Response(f"{os.getpid()} {async_shop.config.get('price', '0')}")

app = Starlette(routes=[Route("/{page}", view)], lifespan=async_shop.lifespan)
""",
    "patched.py": """
import gevent.monkey, runpy
gevent.monkey.patch_all()
post_worker_init = runpy.run_path("gunicorn.conf.py")["post_worker_init"]
""",
    "audit.py": """
import _thread, os, time
from kvnode.client import KvnodeClient, Lock

def record(lock):
    now = time.monotonic()
    if is_held := not lock.lost:
        with open("holders", "a") as file:
            file.write(f"{now} {lock.key} {lock.index}\\n")
    return is_held

def sample(lock):
    while record(lock):
        time.sleep(0.1)

def create(lock, *arguments, original=Lock.__init__):
    original(lock, *arguments)
    record(lock)
    _thread.start_new_thread(sample, (lock,))

Lock.__init__ = create
KvnodeClient.election.__kwdefaults__.update(dict.fromkeys(["ttl_s", "lock_delay_s"], os.environ["TTL"]))
""",
}
PRICE_TASK = """
@app.task(name="price")
def price():
    return f"{shop.os.getpid()} {shop.config.get('price', '0')}"
"""
CREATE_HUB = """
import asyncio, gevent, sys
from kvnode.client.concurrency import background

background.start_isolated(lambda: asyncio.sleep(0)).done.result()
imported = set(sys.modules)
gevent.get_hub()
print(*set(sys.modules) - imported, end="")
"""
LOSE_THREE_LOCKS = """
from gevent import monkey
monkey.patch_all()
import asyncio, sys, time
from kvnode.client import SyncKvnodeClient

kv, started, ended = SyncKvnodeClient(sys.argv[1]), [], []

async def on_lost():
    started.append(None)
    while len(started) < 3:
        await asyncio.sleep(0.01)
    ended.append(kv.leader())

locks = [kv.lock(f"greenlets/{name}", on_lost=on_lost) for name in "abc"]
assert all(lock.acquire() for lock in locks)
kv.delete_tree("greenlets/")
while len(ended) < 3:
    time.sleep(0.01)
"""
SEND_TASKS = """
import celery, sys
app = celery.Celery()
for result in [app.send_task(name) for name in sys.argv[1:]]:
    print(result.get(timeout=120))  # otherwise a task could still be running when the outage begins
"""


def install(folder: Path, *packages: str) -> Path:
    """Return an interpreter with the client's wheel and the servers."""

    def run(*words: object) -> None:
        subprocess.run(
            [sys.executable, "-m", *map(str, words)], cwd=ROOT / "packages/client", check=True
        )

    python = folder / "env/bin/python"
    run("hatchling", "build", "-t", "wheel", "-d", folder)
    run("venv", "--without-pip", folder / "env")
    packages += ("gunicorn", "gevent", "packaging", "uvicorn", "starlette")
    run(
        "pip",
        "--python",
        python,
        "install",
        "-qq",
        "--no-compile",
        *folder.glob("*.whl"),
        *packages,
    )
    return python


@contextmanager
def broker(port: int) -> Iterator[None]:
    """Run Redis. With the filesystem broker, Celery itself can deadlock after a SIGTERM to its group."""
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    with subprocess.Popen(command) as process:
        try:
            yield
        finally:
            process.kill()


class Server:
    """One server with two workers. Its keys and its service have its name instead of "shop"."""

    def __init__(
        self, name: str, port: int, python: Path, folder: Path, cluster: Cluster, ttl_s: int
    ) -> None:
        self.name, self.port, self.python, self.kv = name, port, python, cluster.client
        folder.mkdir()
        page = (ROOT / "docs/reference/python-servers.md").read_text()
        recipes = dict(re.findall(r"```python\n# (\S+)\n(.*?)```", page, re.DOTALL))
        recipes["tasks.py"] += PRICE_TASK
        for file in ("shop.py", "async_shop.py"):
            recipes[file] = f"import audit\n{recipes[file]}"
        for file, text in (recipes | FILES).items():
            (folder / file).write_text(text.replace('"shop', f'"{name}'))
        variables = {
            "KVNODE_HTTP_ADDR": ",".join(cluster.addresses).replace("127.0.0.1", "localhost"),
            "CELERY_BROKER_URL": f"redis://127.0.0.1:{port}",
            "CELERY_RESULT_BACKEND": f"redis://127.0.0.1:{port}",
            "HOME": str(folder),
            "TMPDIR": str(folder),
            "TTL": str(ttl_s),
        }
        self.options, self.log = {"cwd": folder, "env": variables}, folder / "log"
        self.price = "0"  # the cluster is new, and has no price yet
        self.start()

    def start(self) -> None:
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                [self.python, "-m", *COMMANDS[self.name].format(port=self.port).split()],
                stdout=log, stderr=log, start_new_session=True, **self.options,
            )  # fmt: skip

    def wait(
        self, what: str, condition: Callable[[], object], details: Callable[[], object] = str
    ) -> None:
        def describe() -> str:
            return f"{self.name}: {what}\n{details()}\n{self.log.read_text()}"

        def is_done() -> object:
            assert "Traceback" not in self.log.read_text(), describe()
            return condition()

        block_until(is_done, describe, 120)

    def get(self, page: str, count: int = 1) -> list[str]:
        """Request a page, or run a task, several times concurrently."""
        assert self.process.poll() is None, f"{self.name} has exited\n{self.log.read_text()}"
        if self.name == "celery":
            tasks = [page.replace("sell", "shop.sell")] * count * count
            command = [self.python, "-c", SEND_TASKS, *tasks]
            return subprocess.check_output(command, text=True, **self.options).splitlines()

        def read(_number: int) -> str:
            with urlopen(f"http://127.0.0.1:{self.port}/{page}", timeout=HANG_S) as response:
                return response.read().decode()

        with ThreadPoolExecutor(32) as pool:
            return list(pool.map(read, range(count)))

    def worker(self) -> int:
        """Check the page that needs only the configuration, and return the process that served it."""
        process, price = self.get("price")[0].split()
        assert price == self.price, self.name
        return int(process)

    def browse(self, until: float) -> None:
        while self.worker() and (left_s := until - time.monotonic()) > 0:
            time.sleep(min(left_s, 20 if self.name == "celery" else 1))

    def kill_worker(self) -> None:
        if self.name == "recycled":  # its workers exit by themselves
            for _ in range(45):
                self.worker()
            return
        os.kill(worker := self.worker(), signal.SIGKILL)
        self.wait("the worker is reaped", lambda: not Path(f"/proc/{worker}").exists())

    def restart(self) -> None:
        self.stop()
        self.start()
        if self.name != "celery":
            self.wait("the server listens", lambda: fetch(f"http://127.0.0.1:{self.port}/price"))

    def endure_outage(self, duration_s: float, rng: random.Random) -> None:
        started, faults = time.monotonic(), [self.kill_worker, self.restart]
        if duration_s and self.name != "celery":
            faults.append(lambda: self.get("sell", 2))
        times = sorted(started + rng.uniform(0, duration_s * 0.8) for _ in faults)
        for at, fault in zip(times, rng.sample(faults, len(faults)), strict=True):
            self.browse(at)
            fault()
        self.browse(started + duration_s)

    def sessions(self) -> int:
        return sum(each.name.startswith(f"lock {self.name}/") for each in self.kv.sessions())

    def leader(self) -> int:
        """Wait for the next run of the job, and return the ID of its process."""
        key = f"{self.name}/last-run"
        self.kv.delete(key)
        self.wait("the job runs", lambda: self.kv.get(key))
        return int(self.kv.get(key).text)

    def verify(self) -> None:
        """Check that the job runs, the service is healthy, and both workers follow the configuration."""

        def both_sell() -> bool:
            self.get("sell", 2)
            return [pair.text for pair in self.kv.list(f"{self.name}/sales/")].count(price) >= 2

        def is_healthy() -> bool:
            return [each.status for each in self.instances()] == ["passing"]

        price = self.price = str(int(self.price) + 1)
        self.leader()
        self.wait("there are two candidates", lambda: self.sessions() == 2)
        self.get("sell")  # at first, the cluster has no price
        self.kv.put(f"{self.name}/config/price", price)
        self.wait("both workers use the new price", both_sell)
        self.wait("there is one healthy instance", is_healthy, self.instances)

    def instances(self) -> tuple[ServiceInstance, ...]:
        return self.kv.instances(self.name, passing=False)

    def restart_leader(self) -> None:
        """The instance must stay listed. It moves if the workers use different nodes after an outage."""

        def restart() -> None:
            os.kill(leader := self.leader(), signal.SIGTERM)
            self.wait("another worker leads", lambda: self.leader() != leader)
            self.verify()

        path, index = f"/v1/catalog/service/{self.name}", "0"
        with ThreadPoolExecutor(1) as pool:
            restarting = pool.submit(restart)
            while not restarting.done():
                response = self.kv.request("GET", path, params={"index": index, "wait": "1s"})
                assert response.json(), f"{self.name} was deregistered"
                index = response.headers["X-Consul-Index"]
        restarting.result()

    def stop(self) -> None:
        os.killpg(self.process.pid, signal.SIGTERM)
        self.wait("the server exits", lambda: self.process.poll() is not None)

    def terminate(self) -> None:
        self.stop()
        log = f"{self.name}:\n{self.log.read_text()}"
        assert (self.instances(), self.sessions()) == ((), 0), log
        assert not re.search("Traceback|Exception ignored|RuntimeError", log), log
        lines = self.log.with_name("holders").read_text().splitlines()
        samples = sorted((key, float(at), int(index)) for at, key, index in map(str.split, lines))
        tokens = [(key, index) for key, _, index in samples]
        assert tokens == sorted(tokens), f"{self.name}: two holders overlapped"

    def kill(self) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


@pytest.mark.soak
@pytest.mark.skipif(not shutil.which("redis-server"), reason="needs redis-server")
def test_recipes_survive_a_random_sequence_of_faults(tmp_path: Path) -> None:
    seed = int(os.environ.get("KVNODE_TEST_SEED", "0"))
    faults = random.Random(seed).sample(["outage", "outage", "rolling restart", "new leader"], 4)
    python = install(tmp_path, "django", "celery[redis]")
    with Cluster(tmp_path / "cluster") as cluster:
        endure(cluster, python, list(COMMANDS), faults, outage_s=120, ttl_s=15, seed=seed)


@pytest.mark.integration
def test_coroutine_callbacks_overlap_under_gevent(tmp_path: Path, address: str) -> None:
    command = [install(tmp_path), "-c", LOSE_THREE_LOCKS, address]
    subprocess.run(command, cwd=tmp_path, check=True, timeout=HANG_S)


@pytest.mark.gate
@pytest.mark.integration
def test_recipes_start_and_serve_during_an_outage(tmp_path: Path) -> None:
    python, names = install(tmp_path), ["gevent-preload", "uvicorn"]
    imports = subprocess.check_output([python, "-c", CREATE_HUB], cwd=tmp_path)
    assert not imports, "a worker fails if its two threads import these at the same time"
    with Cluster(tmp_path / "cluster", size=1) as cluster:
        endure(cluster, python, names, ["outage"], outage_s=0, ttl_s=4, seed=0)


def endure(
    cluster: Cluster, python: Path, names: Sequence[str], faults: Sequence[str], *,
    outage_s: float, ttl_s: int, seed: int,
) -> None:  # fmt: skip
    with ExitStack() as stack:
        servers = []
        for name, port in zip(names, free_ports(len(names)), strict=True):
            if name == "celery":
                stack.enter_context(broker(port))
            servers.append(
                server := Server(name, port, python, python.parents[2] / name, cluster, ttl_s)
            )
            stack.callback(server.kill)
            server.leader()  # one at a time, because each has a time limit for starting its workers

        def on_all(step: Callable[[Server], None]) -> None:
            with ThreadPoolExecutor(len(servers)) as pool:
                results = [pool.submit(step, server) for server in servers]
            if errors := [error for result in results if (error := result.exception())]:
                raise ExceptionGroup("servers failed", errors)

        rngs = {name: random.Random(f"{seed} {name}") for name in names}
        on_all(Server.verify)
        for fault in faults:
            if fault == "outage":
                for node in cluster.nodes:
                    node.kill()
                on_all(lambda server: server.endure_outage(outage_s, rngs[server.name]))
                for node in cluster.nodes:
                    node.start()
            elif fault == "rolling restart":
                for node in cluster.nodes:
                    node.stop()
                    on_all(lambda server: server.browse(0))
                    node.start()
                    cluster.leader()
            else:
                on_all(Server.restart_leader)
            on_all(Server.verify)
        on_all(Server.terminate)


@pytest.mark.soak
def test_workers_on_different_nodes_share_one_instance(tmp_path: Path) -> None:
    def nodes() -> list[str]:
        return [each.node for each in cluster.client.instances("web", passing=False)]

    with Cluster(tmp_path) as cluster:
        with SyncKvnodeClient(cluster.addresses) as first, first.service("web"):
            with SyncKvnodeClient(cluster.addresses[::-1]) as second, second.service("web"):
                block_until(lambda: len(nodes()) == 1)
                moved = nodes()
            block_until(lambda: len(now := nodes()) == 1 and now != moved)
        assert nodes() == []


@pytest.mark.soak
def test_recipes_serve_32_concurrent_clients_under_one_lock(tmp_path: Path) -> None:
    python, names = install(tmp_path), ["threads", "gevent", "uvicorn"]
    with Cluster(tmp_path / "cluster") as cluster, ExitStack() as stack:
        for name, port in zip(names, free_ports(3), strict=True):
            server = Server(name, port, python, tmp_path / name, cluster, ttl_s=15)
            stack.callback(server.kill)
            server.leader()
            server.wait("it listens", lambda port=port: fetch(f"http://127.0.0.1:{port}/price"))
            assert len(server.get("must-sell", 320)) == 320
            server.terminate()
