"""The HTTP API: Consul's routes under ``/v1``, kvnode's own routes, and the web UI.

This package translates requests into the replica's commands and reads, and their results into
responses. Under ``/v1`` it follows Consul's HTTP API (developer.hashicorp.com/consul/api-docs),
including the error messages. Where Consul's servers differ from that documentation, it follows the
servers. ``docs/reference/api.md`` lists the deviations and specifies the other routes.

Request flow
------------
::

    socket ─► parser ─► router ─┬─► fast path (plain requests) ─┬─► handler ─► runner ─► replica
                                └─► aiohttp server (the rest) ──┘

Declaring a route
-----------------
Each module in ``routes`` lists its routes with their method, path, handler and parameters. A handler
takes a ``Request`` and returns an operation, which ``runner`` executes::

    def routes(self):
        return (Route("GET", "/v1/session/info/", self.info, BLOCKING, namespaced=True), …)

    def info(self, request):
        # … parse request.rest and request.options …
        return Read(options, build_response, watch)

- ``Read(options, build_response, watch)`` calls ``build_response`` to read the store. The runner handles
  consistency, staleness, blocking (``watch``), headers and errors.
- ``Write(command, build_response)`` replicates the command and passes its result to ``build_response``.
- ``ReplicaCall(call, build_response)`` calls another method of the replica, for example to renew a session.
- A handler that needs several steps is a coroutine function that returns a ``Response`` or a ``Stream``.
- A handler rejects an invalid request by raising ``ApiError``.

The declared parameters and the first line of the handler's docstring appear in ``/openapi.json`` and in
``docs/reference/routes.md`` (``make docs``). The schemas of the bodies are in the file
``openapi.json``. To add a parameter, declare a ``Parameter`` next to the code that reads it. A ``Number``
also parses its value, and declares its limits and its error.

Modules
-------
- ``routes``: one package per part of the API; ``routes.table`` collects them.
- ``operations``, ``parameters``, ``runner``: the operations above, shared parameters, and their execution.
- ``blocking``: blocking queries. ``listing``: long responses, built within a time budget.
- ``server``: the listener, the fast path and the aiohttp server. ``admission``: their shared limits.
- ``errors``: translates errors into responses.
- ``paths``, ``query_string``, ``query_options``: URL parsing that matches Go's.

Terms
-----
- *own route*: a route that Consul does not have. Its errors use the most fitting status codes.
- *head*: encoded header lines; see ``messages.Response``.

Invariants
----------
- A write is proposed at most once per request, and only after the whole request has been received and
  validated.
- A write whose outcome is unknown is reported as such, never as failed (RC-58). Every error response has
  an ``X-Kvnode-Error`` code that shows this (``kvnode.common.net.error_codes``).
- Routes under ``/v1`` do not return 429 or 503, because Consul's clients then give up their locks. The
  exceptions are Consul's own: health endpoints (``agent/health/service``, ``autopilot/health``) and
  per-client limits (``server.rate_limit``).
- The store is read only synchronously, inside the replica's read callback (RC-35). The agent's lists of
  services and checks show this node's local state, including everything written through this node.
- A stream either ends properly or its connection is aborted, so a truncated response never looks complete.
  A stream stops when the client disconnects, and an endless one also on shutdown.
- All memory that a client can make the node hold is limited by count and by size, and each limit has its
  own error (RC-67).
- ``X-Consul-Index`` is never 0 (RC-64).
- Every response names the node in ``X-Kvnode-Node``.

Out of scope
------------
This package does not track the leader, because the replica forwards requests. Between requests it keeps
only counters and caches. ``kvnode.server.api.auth`` authorizes each request. With ACLs disabled, tokens are
accepted and ignored, as in Consul.
"""

from kvnode.server.api.http.context import HttpContext, HttpSettings
from kvnode.server.api.http.server.server import HttpServer

__all__ = ["HttpContext", "HttpServer", "HttpSettings"]
