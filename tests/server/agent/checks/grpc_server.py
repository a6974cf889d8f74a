"""Serves gRPC's own health service until standard input closes. Prints the plain and the TLS port."""

import sys
from concurrent.futures import ThreadPoolExecutor

import grpc
from grpc_health.v1 import health, health_pb2, health_pb2_grpc

from kvnode.common.tls.authority import make_ca, make_certificate

if __name__ == "__main__":
    servicer = health.HealthServicer()
    for name, status in (("x" * 200, "SERVING"), ("down", "NOT_SERVING"), ("new", "UNKNOWN")):
        servicer.set(name, getattr(health_pb2.HealthCheckResponse, status))
    server = grpc.server(ThreadPoolExecutor(2))
    health_pb2_grpc.add_HealthServicer_to_server(servicer, server)
    pair = make_certificate(make_ca(), "db", ("db.example",))
    credentials = grpc.ssl_server_credentials([(pair.key, pair.cert)])
    ports = (
        server.add_insecure_port("127.0.0.1:0"),
        server.add_secure_port("127.0.0.1:0", credentials),
    )
    server.start()
    print(*ports, flush=True)
    sys.stdin.read()
    server.stop(None)
