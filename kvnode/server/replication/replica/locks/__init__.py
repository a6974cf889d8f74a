"""Orders the sessions that wait for a lock (decision 0023).

The order is only advice, and is not replicated. The replicated acquire alone decides who holds a lock.

``queues`` is the leader's side, and ``turns`` that of the node on which a request waits. ``outsiders`` keeps
clients that do not queue from starving.
"""
