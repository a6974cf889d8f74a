"""The two HTTP servers that read requests from sockets and write responses.

Every connection starts on the fast path (``fast_path``), which serves the KV routes directly from the
received bytes, without a task or a future. It accepts only unambiguous requests (``headers``). On any
other request it hands the connection and the unread bytes to the aiohttp server. The connection returns
with the next KV request, provided that the boundaries of the requests in between are certain. Under
load, reads and writes are batched across connections (``io_batching``). For a single client that sends
requests back to back, the event loop polls instead of sleeping (``busy_poll``).

``aiohttp_server`` serves every route. Only it supports chunked responses with backpressure
(``streams``) and request bodies spooled to a file (``uploads``). Large bodies are parsed within a time
budget (``kvnode.scheduling.budget``).

Both servers share one ``AdmissionControl`` and one ``Runner``, so a client cannot tell them apart.
"""
