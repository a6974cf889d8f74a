"""Finds the addresses of other nodes in the settings and in DNS. It never determines membership.

A *seed* is an address to try, with a host name wherever there is one. A *round* is one set of DNS
queries with one resolver and one timeout. NXDOMAIN or an empty response is not a failure, because a
Service returns that before its first pod exists. The last non-empty result stays in use while DNS is
empty or failing.

Invariants:

- A seed only adds an address to connect to. No DNS result adds or removes a member or changes a quorum
  (RC-56). The node at a seed must identify itself in the handshake.
- A node draws no conclusion from its own absence. Its pod appears in DNS only after its process has
  started, and a dead node's pod stays listed for minutes.
- Seeds are names rather than IP addresses where possible, and are resolved again for each connection
  (RC-53). Each address of a name is also tried separately, because one name may cover all nodes.
- The same pods give the same list, regardless of the order in which the name server returns them.
- Rounds never overlap, and no client request waits for one.
- Each round creates a new resolver, because c-ares caches inside the process.

The Kubernetes API, mDNS, cloud auto-join and Consul's gossip are not used for discovery.
"""

from kvnode.server.replication.discovery.discovery import Discovery
from kvnode.server.replication.discovery.dns import DiscoverySettings, DnsResult

__all__ = ["Discovery", "DiscoverySettings", "DnsResult"]
