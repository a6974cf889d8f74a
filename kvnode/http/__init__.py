"""The HTTP port: Consul's API under ``/v1``, our own routes beside it, and the web page.

What it is
----------
The only room that knows URLs and JSON. It turns requests into the replica's commands and reads, and
results into answers. Under ``/v1`` the law is Consul's HTTP API (developer.hashicorp.com/consul/api-docs), to
the word of an error, and as its servers answer where that differs from the page.
``docs/reference/api.md`` says what is different here, and is the law for the rest.

How it is built
---------------
::

    bytes ─► fast.py  (lean shell: GET PUT POST DELETE of the KV routes)  ─► kv.parse ──────────┐
        │                                                                                       ▼
        └──► app.py   (aiohttp shell: every route, any odd request) ─► router ─► handler ─► runner ─► replica

How a route is declared
-----------------------
Each module of routes has a class whose ``routes`` lists them: method, path, handler, parameters. A handler
takes a ``Request`` and says what it wants; ``runner`` does it, for all routes in the same way::

    def routes(self):
        return (Route("GET", "/v1/session/info/", self.info, BLOCKING, namespaced=True), …)

    def info(self, request):
        # … parse request.rest and request.options …
        return Read(options, answer, watch)

- ``Read(options, answer, watch)``: ``answer`` looks at the store once it may be read, and returns what it
  ``Found``. The runner sees to consistency, staleness, waiting for news (``watch``), headers and errors.
- ``Write(command, answer)``: the command is replicated, and ``answer`` is given its result.
- ``Ask(ask, answer)``: the replica is asked something else, such as to renew a session.
- What takes several steps is a coroutine that returns a ``Response`` or a ``Stream``.
- A mistake in the request is a ``Refusal``, raised wherever it is found.

The parameters, and the first line of the handler's docstring, are also what ``/openapi.json`` and
``docs/reference/routes.md`` say (``make docs`` writes the page). What bodies and answers look like is in
``openapi.json``. So a new parameter is a ``Parameter`` beside the code that reads it.

Where to look
-------------
- ``routes``: the API, a module for each part of it; ``routes.table`` gathers them.
- ``operations`` has the values above, ``parameters`` what several routes take, ``runner`` does the work.
  ``blocking`` lets watchers wait, and answers them a few at a time; ``lists`` builds long answers a little at
  a time, those of keys with ``key_lists``, others with ``items``; ``shared`` keeps what was made of the
  newest state for whoever asks the same; ``kvnode.scheduling.budget`` gives each kind of such work its
  share of a turn.
- ``connections``: the two shells. ``server`` listens and closes, ``gate`` counts what clients pile up.
- ``registry``: what may stand in a registration's body, how it is shown, Consul's filter expressions.
- ``errors`` turns every error into an answer. ``golang``, ``session_ids`` and ``paths`` hold the pieces of Go
  that show through Consul's API.

Vocabulary
----------
- *shell*: code that reads requests from a socket and writes answers.
- *own route*: one that Consul does not have; its errors use the status codes that fit best.
- *head*: ready header lines as bytes, see ``messages.Response``.
- *gate*: the bounds on everything that clients can pile up.

Invariants
----------
- A write is proposed at most once per request, and only after the whole request was received, parsed
  and found good. Whoever gets a 4xx knows that nothing was stored.
- A write whose outcome is unknown says so in its text and is never reported as failed (RC-58).
- Under ``/v1`` nothing answers 429 or 503: these make Consul's clients drop their locks. Only where the code
  is the answer itself (``agent/health/service``, ``autopilot/health``) it is Consul's, and for a client that
  exceeds limits of its own (``clients``).
- The store is read inside the replica's read completion and nowhere else, synchronously (RC-35). An agent's
  own lists of services and checks are this node's state as it is, once it has what it has written.
- A stream ends with its proper end, or the connection is cut: nobody takes half for the whole. It stops
  when the client hangs up, and an endless one when the server closes.
- Everything a client can make us hold is bounded, in count and bytes, and every bound has an answer
  of its own (RC-67).
- ``X-Consul-Index`` is never 0 (RC-64).
- Every answer names the node in ``X-Kvnode-Node``.

What it does not do
-------------------
It does not know who leads: the replica forwards. It keeps no state between requests apart from
counters and what can be made again. What a token allows is said by ``kvnode.acl``; ``access`` asks that for
every request. Without access rules tokens are accepted and ignored, as in Consul.
"""

from kvnode.http.context import HttpContext, HttpSettings
from kvnode.http.server.server import HttpServer

__all__ = ["HttpContext", "HttpServer", "HttpSettings"]
