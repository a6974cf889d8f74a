"""The loads cover all keys, and no write is a no-op."""

import pytest

from benchmarks.loads import KEYS, LOADS, MARKER, Request, b64, key, seed_batches, value


def test_requests_visit_every_seeded_key_in_a_scattered_order():
    keys = [key(number) for number in range(KEYS)]
    assert len(set(keys)) == KEYS
    assert keys != sorted(keys)
    assert {name for batch in seed_batches(KEYS) for name, _ in batch} == set(keys)


@pytest.mark.parametrize("size", [20, 100, 10_000])
def test_value_has_its_size_and_is_recognizable_in_base64(size):
    assert len(value(19_999, 7, size)) == size
    assert b64(value(19_999, 7, size)).startswith(b64(MARKER))


@pytest.mark.parametrize("name", [name for name, load in LOADS.items() if load.request(0, 1).body])
def test_write_differs_in_the_next_pass_and_in_the_next_round(name):
    load = LOADS[name]
    first, second = load.request(3, 1), load.request(3 + load.distinct // 2, 1)
    assert first.path == second.path
    assert len({first.body, second.body, load.request(3, 2).body}) == 3


def test_request_carries_the_token_the_session_and_the_length():
    encoded = Request("PUT", "/v1/kv/a?acquire={session}", b"hello").encode("secret", "s1")
    assert encoded.startswith(b"PUT /v1/kv/a?acquire=s1 HTTP/1.1\r\n")
    assert encoded.endswith(b"X-Consul-Token: secret\r\nContent-Length: 5\r\n\r\nhello")


def test_mix_has_15_percent_writes_that_change_the_keys_that_it_reads():
    requests = [LOADS["mix"].request(number, 1) for number in range(LOADS["mix"].distinct)]
    writes = [request for request in requests if request.body]
    assert len(set(writes)) == len(writes) == 0.15 * len(requests)
    read = {request.path for request in requests if request.method == "GET"}
    assert {request.path for request in writes} - read == {"/v1/catalog/register"}
    assert len({path for path in read if "/health/" in path}) == 20
