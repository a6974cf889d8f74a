"""Settings of the DNS server."""

from dataclasses import dataclass

from kvnode.server.config import Config


@dataclass(frozen=True, slots=True, kw_only=True)
class DnsSettings(Config):
    """The operator's settings, plus limits that only tests change."""

    tcp_clients_max: int = 256
    """The maximum number of concurrent TCP connections. Further ones are closed immediately."""
    tcp_idle_s: float = 8.0
    """The time that a TCP client has to send its next query, and to read a response."""
    forwarded_max: int = 256
    """The maximum number of pending UDP queries, such as forwarded ones. Further ones get REFUSED."""

    @property
    def follows_aliases(self) -> bool:
        """Whether responses include the addresses of external host names."""
        return bool(self.dns_recursors) or self.dns_resolve_aliases
