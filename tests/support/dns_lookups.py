"""Queries the DNS port of a node process."""

import socket

from dnslib import DNSRecord

from tests.support.waiting import HANG_S


def look_up(port: int, name: str) -> list[str]:
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(HANG_S)
        client.connect(("127.0.0.1", port))
        client.send(bytes(DNSRecord.question(name).pack()))
        return [str(row.rdata) for row in DNSRecord.parse(client.recv(4096)).rr]
