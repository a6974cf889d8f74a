"""The credentials of real nodes, and the manual's steps for rotating them."""

import signal
import ssl
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from tests.support.certificates import HOSTS, Files, ca
from tests.support.processes import Cluster

BOTH_CAS = ("first", "second")
ONE, TWO = "first-secret-0123456789", "second-secret-0123456789"


class Material:
    """The TLS files and the peer secret file of one node, initially from the first CA and with ``ONE``."""

    def __init__(self, directory: Path, hosts: tuple[str, ...] = HOSTS) -> None:
        self.hosts = hosts
        self.tls = Files(directory / "tls")
        self.secret = directory / "secret"
        self.tls.issue(hosts=hosts)
        self.secrets(ONE)

    def secrets(self, *lines: str) -> None:
        self.secret.write_text("\n".join(lines) + "\n")

    @property
    def flags(self) -> list[str]:
        return [
            f"--tls-cert-file={self.tls.cert}",
            f"--tls-key-file={self.tls.key}",
            f"--tls-ca-file={self.tls.ca}",
            f"--peer-secret-file={self.secret}",
        ]


def trusting(*authorities: str) -> ssl.SSLContext:
    """Return a client's context that trusts the named CAs."""
    return ssl.create_default_context(
        cadata="".join(ca(name).cert.decode() for name in authorities)
    )


async def rotate(cluster: Cluster, materials: Sequence[Material]) -> None:
    """Replace the CA, the certificates and the secret. Nodes reload on SIGHUP, and once by polling."""
    nodes = cluster.nodes
    steps = [
        (lambda m: m.tls.trust(*BOTH_CAS), (ONE, TWO)),
        (lambda m: m.tls.issue("second", m.hosts, trust=BOTH_CAS), (TWO, ONE)),
        (lambda m: m.tls.trust("second"), (TWO,)),
    ]
    for number, (change, secrets) in enumerate(steps, 1):
        for node, material in zip(nodes, materials, strict=True):
            start = node.log_end
            change(material)
            material.secrets(*secrets)
            if (number, node) != (1, nodes[0]):  # this change must be found by polling
                node.signal(signal.SIGHUP)
            for event in ("certificate_reloaded", "peer_secret_reloaded"):
                await cluster.until(partial(node.events, event, since=start), event)
