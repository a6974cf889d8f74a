"""The two HTTP servers that read requests from sockets and write responses.

The fast path (``fast_path``) owns every connection. It parses each request head (``headers``), and serves
plain requests directly from the received bytes, without a task or a future. Under load, reads and writes are
batched across connections, and requests start within a time budget (``io_batching``).

Any other request is delegated to ``aiohttp_server`` (``delegation``), after which the connection continues on
the fast path. Only aiohttp supports chunked bodies, ``Expect``, chunked responses with backpressure
(``streams``) and request bodies spooled to a file (``uploads``).

Both servers pass each request through ``pipeline``, so a client cannot tell them apart.
"""
