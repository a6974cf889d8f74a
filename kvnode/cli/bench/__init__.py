"""The load generator of ``kvnode bench``. It sends a mix of requests, at a fixed rate or as fast as
possible.

It does not use ``kvnode.client``, because a generator that costs more than the server would measure
itself. Each connection has one request in flight.

- With a fixed rate, latency is measured from when a request was due, not from when a connection became
  free. A stalled server is charged for every delayed request, so there is no coordinated omission.
- Each connection writes its own keys, and every value identifies its write. The permitted values
  of each key are therefore known at every get, and ``--verify`` finds a lost acknowledged write even if
  nodes were killed during the run.
- ``experiment`` produces one JSON document. ``verdicts`` judges it, and ``comparison`` judges two. The text,
  the HTML report and the exit code all derive from those verdicts. ``answer`` sums them up.
- ``resources`` and ``lateness`` measure the nodes and the generator, and ``limits`` names the bottleneck.
- ``parallel`` divides the connections among processes. ``terminal`` shows the progress and the results.
- Unsuccessful requests are counted separately: *refused* (the server reports that nothing happened),
  *unknown* (no response, or an inconclusive one) and *failed* (an invalid request).
"""
