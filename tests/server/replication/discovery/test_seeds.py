from hypothesis import given
from hypothesis import strategies as st

from kvnode.common.net.addresses import Address
from kvnode.server.replication.discovery.seeds import SEEDS_MAX, in_order, natural_key


def test_ordinals_sort_as_numbers():
    """kvnode-2 must precede kvnode-10, because the lowest ordinal bootstraps."""
    names = ["kvnode-10", "kvnode-2", "kvnode-0", "kvnode-1"]
    assert sorted(names, key=natural_key) == ["kvnode-0", "kvnode-1", "kvnode-2", "kvnode-10"]


@given(st.lists(st.text(max_size=12)))
def test_arbitrary_strings_can_be_sorted(texts):
    """Host names come from the network."""
    once = sorted(texts, key=natural_key)
    assert sorted(once, key=natural_key) == once


@given(st.permutations([Address(f"kvnode-{n}.k", 8300) for n in range(12)] * 2))
def test_order_of_records_does_not_matter(seeds):
    """Name servers shuffle records. Duplicates are dropped."""
    assert [s.host for s in in_order(seeds)] == [f"kvnode-{n}.k" for n in range(12)]


def test_the_number_of_seeds_is_bounded():
    """A DNS response is untrusted input (RC-67)."""
    assert len(in_order(Address(f"n{n}", 1) for n in range(2 * SEEDS_MAX))) == SEEDS_MAX
