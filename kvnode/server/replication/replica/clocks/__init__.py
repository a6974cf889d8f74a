"""Timers: the expiry of sessions, local health checks and keys, and lock-delays.

Only the leader runs the expiry timers, and it proposes each expiry through the log. They share one
clock (``leader_clock``), which excludes pauses of the process, because renewals cannot be handled
during a pause. The clock starts the timers when this node becomes the leader and stops them when it
steps down.

- ``timekeeper``: continues the cluster's count of time, which outlasts the leader (RC-83).
- ``deadlines``: the deadline heap that the timers use.
- ``session_timers``, ``sessions``: session expiry. ``renewals``: requests to renew a session.
- ``key_timers``: keys with a TTL. ``check_timers``: local health checks.
- ``heartbeats``: updates of a check that change nothing, and need no log entry.
- ``unapplied_checks``: the checks that the entries in flight concern, for both of these.
- ``registrar``: registers members in the catalog and maintains their health.
- ``cluster_record``: chooses the address and the metadata of the cluster's node.
- ``probers``: tracks which members run their health checks.
- ``lock_delays``: every node records when sessions ended, so that no lock-delay is shortened (RC-62).

Nothing expires early (RC-61). A new leader restarts the TTLs of sessions and checks, and continues those of
keys. An expiry that one leader has decided is never forwarded to another.
"""
