"""The cache admits repeated keys, and stays within its limit."""

from kvnode.common.repeat_cache import RepeatCache

BYTES_MAX = 1024 * 1024


def new_cache():
    return RepeatCache(BYTES_MAX, lambda _key, value: len(value))


def offer_all(cache, keys, value):
    for key in keys:
        cache.offer(key, value)


def test_second_offer_is_cached_and_never_replaced():
    cache = new_cache()
    cache.offer(b"a", b"1")
    assert cache.get(b"a") is None
    for value in (b"22", b"333", b"4444"):
        cache.offer(b"a", value)
    assert (cache.get(b"a"), cache.size) == (b"22", 2)
    cache.discard(b"a")
    cache.discard(b"a")
    assert (cache.get(b"a"), cache.size) == (None, 0)


def test_scan_evicts_nothing():
    cache = new_cache()
    offer_all(cache, [b"hot"] * 2, b"1")
    offer_all(cache, (b"%d" % number for number in range(50_000)), b"x" * 1000)
    assert cache.get(b"hot") == b"1"


def test_every_key_of_a_loop_is_cached_although_marks_collide():
    cache, keys = new_cache(), [b"%d" % number for number in range(900)]
    for _ in range(20):
        offer_all(cache, [key for key in keys if cache.get(key) is None], b"x" * 1000)
    assert all(cache.get(key) for key in keys)


def test_loop_that_fills_the_cache_is_admitted_in_its_second_pass():
    cache, keys = new_cache(), [b"%d" % number for number in range(3000)]
    offer_all(cache, keys * 2, b"x" * 300)
    assert sum(cache.get(key) is not None for key in keys) > 2400


def test_oldest_entries_are_evicted_at_the_limit():
    cache = new_cache()
    for number in range(200):
        offer_all(cache, [b"%d" % number] * 16, b"x" * 10_000)
        assert cache.size <= BYTES_MAX
    assert cache.get(b"0") is None
    assert cache.size > 0.8 * BYTES_MAX


def test_loop_that_exceeds_the_cache_hits_in_proportion():
    cache, keys = new_cache(), [b"%d" % number for number in range(1400)]
    for _ in range(30):
        missing = [key for key in keys if cache.get(key) is None]
        offer_all(cache, missing, b"x" * 1000)
    assert len(missing) < 0.3 * len(keys)
    assert sum(cache.get(key) is not None for key in missing) < 0.15 * len(missing)


def test_crowded_cache_admits_every_key_of_a_short_pattern():
    cache, keys = new_cache(), [b"a", b"b", b"c", b"d"]
    for number in range(92):
        offer_all(cache, [b"%d" % number] * 2, b"x" * 10_000)
    offer_all(cache, keys * 100, b"1")
    assert all(cache.get(key) for key in keys)


def test_large_entry_is_not_cached():
    cache = new_cache()
    offer_all(cache, [b"a"] * 2, b"x" * (BYTES_MAX // 32))
    assert (cache.get(b"a"), cache.size) == (None, 0)
