"""The time, in seconds, that each kind of work may use in one event-loop iteration.

These budgets overlap instead of adding up; see ``scheduling.budget``. A budget is checked between
steps, so the last step may overrun it.
"""

from typing import Final

STORE_S: Final = 0.004
"""Applying log entries and precomputing deletes. These also have a step limit, which is not enough by itself
because one step can cost a hundred times as much as another."""

READS_S: Final = 0.003
"""Completing reads in the replica. Thousands may be waiting, and each key may have to come from disk."""

HTTP_S: Final = 0.003
"""Each of the following in the HTTP server: building lists and other long responses, evaluating blocking
queries, and starting requests."""

IO_BATCH_S: Final = 0.003
"""Parsing batched requests and sending batched responses on the fast path."""

FEED_S: Final = 0.002
"""Starting reads for change feeds. The last read may overrun this by twice as much."""

METRICS_S: Final = 0.001
"""Counting the catalog's entries for the metrics."""

ACL_CHANGE_S: Final = 0.004
"""Scanning rows to plan a large ACL change."""

DNS_CATALOG_S: Final = 0.003
"""Starting catalog lookups for DNS queries and, separately, continuing an unfinished lookup."""

DNS_RESPONSES_S: Final = 0.002
"""Starting DNS responses over TCP and, separately, over UDP. A response with 4,000 addresses takes 6 ms."""
