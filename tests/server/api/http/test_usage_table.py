"""The usage tables stay small, and retain the clients that matter."""

from kvnode.server.api.http.usage import (
    BYTES,
    IDLE_MAX,
    IDLE_WINDOWS,
    NO_TOKEN,
    READS,
    TOKENS_PER_ADDRESS_MAX,
    WINDOW_S,
    Usage,
    UsageTable,
)


def visit(table: UsageTable, key: str, size: int = 0) -> Usage:
    usage = table.connect(key)
    table.record_secret(usage, f"secret of {key}")
    usage.count(READS, 0)
    usage.count(BYTES, 0, size)
    table.disconnect(usage)
    return usage


def test_new_clients_displace_neither_a_heavy_nor_a_connected_one() -> None:
    table = UsageTable()
    visit(table, "heavy", 1_000_000)
    table.connect("connected")
    for number in range(3 * IDLE_MAX):
        visit(table, str(number))
        assert len(table.users) <= IDLE_MAX + 1
    assert {"heavy", "connected"} <= table.users.keys()


def test_idle_client_expires_unless_its_deleted_token_is_still_sent() -> None:
    table = UsageTable()
    visit(table, "gone")
    visit(table, "deleted")
    table.connect("connected")
    table.expire(IDLE_WINDOWS)
    assert "gone" in table.users
    table.former_owner("secret of deleted").count(READS, IDLE_WINDOWS)
    table.expire(IDLE_WINDOWS + 1)
    assert table.users.keys() == {"deleted", "connected"}
    assert table.former_owner("secret of gone") is None


def test_rate_covers_two_windows() -> None:
    usage = Usage("a")
    usage.count(READS, 1, 100)
    usage.count(READS, 2, 50)
    assert [usage.rate(READS, window * WINDOW_S) for window in (2.5, 3, 4)] == [10, 5, 0]


def test_address_reports_omitted_tokens_unless_they_have_expired() -> None:
    table, host = UsageTable(), Usage("10.0.0.1")
    table.record_address(None, host)
    table.record_address(visit(table, "expired"), host)
    table.expire(IDLE_WINDOWS + 1)
    for number in range(TOKENS_PER_ADDRESS_MAX - 1):
        table.record_address(visit(table, str(number)), host)
    assert not host.has_more_tokens
    table.record_address(visit(table, "last"), host)
    assert host.has_more_tokens
    assert len(host.tokens) == TOKENS_PER_ADDRESS_MAX
    assert {NO_TOKEN, "last"} <= host.tokens.keys()


def test_only_the_latest_samples_are_retained() -> None:
    usage = Usage("a")
    for number in range(20):
        usage.sample("GET", b"%d" % number)
    assert [int(sample.key) for sample in usage.samples] == [*range(4, 20)]


def test_expiry_of_a_token_does_not_forget_the_newer_owner_of_its_secret() -> None:
    table = UsageTable()
    visit(table, "old")
    new = table.connect("new")
    table.record_secret(new, "secret of old")
    table.expire(IDLE_WINDOWS + 1)
    assert "old" not in table.users
    assert table.former_owner("secret of old") is new
