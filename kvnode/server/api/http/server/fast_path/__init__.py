"""The fast path, which owns every connection and serves plain requests directly from the socket.

A plain request is a GET, PUT, POST or DELETE whose body has a known length and whose handler
is not a coroutine function. It normally needs no task or future. Any other request is delegated to aiohttp.

A request passes through these modules:

- ``connection`` buffers the received bytes, and decides when each request may start.
- ``framing`` cuts the request head out of those bytes, and enforces its size limits.
- ``exchange`` calls the route's handler and accepts its response.
- ``responses`` writes the responses in request order.

``server`` tracks the connections and their deadlines, and ``context`` holds the components that they share.
"""
