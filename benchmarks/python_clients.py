"""Compares the CPU time of a synchronous get in kvnode's client and in py-consul.

Usage: python -m benchmarks.python_clients
"""

import argparse
import statistics
import tempfile
import time

import consul
from yarl import URL

from kvnode.testing import Cluster

ROUNDS, CALLS = 5, 500


def main() -> None:
    argparse.ArgumentParser(description=__doc__).parse_args()
    with tempfile.TemporaryDirectory() as folder, Cluster(folder, size=1) as cluster:
        cluster.client.put("a", bytes(100))
        url = URL(cluster.addresses[0])
        clients = {"kvnode": cluster.client, "py-consul": consul.Consul(url.host, url.port).kv}
        costs: dict[str, list[float]] = {name: [] for name in clients}
        for _ in range(ROUNDS):
            for name, client in clients.items():
                started = time.process_time()
                for _ in range(CALLS):
                    client.get("a")
                costs[name].append((time.process_time() - started) / CALLS)
        for name, samples in costs.items():
            print(f"{name}: {statistics.median(samples) * 1e6:.0f} µs of CPU time per get")


if __name__ == "__main__":
    main()
