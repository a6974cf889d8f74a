"""JSON is encoded as Go encodes it, whichever library does the work."""

import json
import tracemalloc

from hypothesis import example, given
from hypothesis import strategies as st

from kvnode.common.gocompat.go_escapes import html_safe
from kvnode.server.api.http.messages import dump_json
from kvnode.server.core.raft.types import ZERO

TEXT = st.text(st.characters() | st.sampled_from('<>&"\\\x00\x7f\u2028\udcff'))
DOCUMENTS = st.recursive(
    st.none() | st.booleans() | st.integers() | TEXT,
    lambda inner: st.lists(inner) | st.dictionaries(TEXT, inner),
)


@given(DOCUMENTS)
@example(2**64)
@example({1: ZERO})
@example([0.5, 12.0])
def test_documents_are_encoded_as_by_the_standard_library(document: object) -> None:
    expected = json.dumps(document, ensure_ascii=False, separators=(",", ":"))
    assert dump_json(document) == html_safe(expected).encode()


def test_encoded_document_uses_no_more_memory_than_the_cache_counts() -> None:
    tracemalloc.start()
    try:
        encoded = dump_json({"Value": "x" * 100_000})
        used, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert used < 1.1 * len(encoded)
