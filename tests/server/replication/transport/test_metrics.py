from kvnode.server.replication.transport.metrics import (
    LOGGED_MAX,
    PEERS_MAX,
    LogLimiter,
    TransportMetrics,
)


def test_one_line_per_key_and_interval():
    limiter = LogLimiter(interval_s=10, total_per_interval=5)
    assert limiter.allows("a", 0.0)
    assert not limiter.allows("a", 9.9)
    assert limiter.allows("b", 5.0)
    assert limiter.allows("a", 10.0)


def test_flood_of_keys_is_rate_limited_too():
    """Both the log lines and the memory are limited."""
    limiter = LogLimiter(interval_s=10, total_per_interval=5)
    assert sum(limiter.allows(f"k{n}", n / 1000) for n in range(5000)) == 5
    limiter = LogLimiter(interval_s=10, total_per_interval=10**9)
    for n in range(5000):
        limiter.allows(f"k{n}", 0.0)
    assert len(limiter._next) == LOGGED_MAX


def test_number_of_peer_counters_is_limited():
    metrics = TransportMetrics()
    for n in range(PEERS_MAX + 10):
        metrics.peer(f"p{n}").dropped += 1
    assert len(metrics.peers) == PEERS_MAX
    assert metrics.peer(f"p{PEERS_MAX + 9}").dropped == 1


def test_departed_peers_do_not_displace_the_counters_of_a_configured_one():
    metrics = TransportMetrics(configured={"oldest"})
    metrics.peer("oldest").dropped += 1
    for n in range(PEERS_MAX + 10):
        metrics.peer(f"p{n}")
    assert metrics.peer("oldest").dropped == 1
