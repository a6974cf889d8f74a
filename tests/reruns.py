"""The failures that a busy machine can cause. ``make test`` reruns such a test once.

Each pattern is searched for in ``"ExceptionType: message"``. A message often ends with log lines, which
mention timeouts and elections whatever went wrong, so a node's error counts only where it is the failure
itself. A wrong result or a lost write must never match.
"""

from __future__ import annotations

_UNAVAILABLE = (
    r"(timed out[,:] (nothing was stored|try again|the outcome)|No cluster leader"
    r"|leadership lost|the leader cannot be reached)"
)
"""The start of a node's response when its request timeout expires or the leader changes."""
_UNAVAILABLE_CODE = r"(?i:x-kvnode-error)': '(no_leader|unavailable|outcome_unknown)'"

TRANSIENT_FAILURES = [
    r"^TimeoutError",
    r"^Failed: Timeout",  # from pytest-timeout
    # The garbage collector found a socket that an earlier test's event loop had no time to close.
    r"^PytestUnraisableExceptionWarning: Exception ignored in: <(socket\.|function _SelectorTransport)",
    r"^ExceptionGroup: multiple unraisable exception warnings \(2 sub",  # the socket and its transport
    # A request was expected to succeed.
    rf"(?s)^AssertionError: (?=(.*\n)?assert 50[034] == 200\b).*({_UNAVAILABLE}|{_UNAVAILABLE_CODE})",
    # A command was expected to succeed.
    rf"(?s)^AssertionError: kvnode: [^\n]*{_UNAVAILABLE}.*\nassert 1 == 0\b",
    # The Python client raised it.
    rf"^(NoLeader|LeadershipLost|Timeout|NotNow): .*{_UNAVAILABLE}",
]
