"""The parts of a ``Replica``. Each builds its components, and runs their periodic work.

In the order in which they are built: ``watchers``, ``foundation``, ``requests``, ``membership``,
``storage``, ``dispatch``, ``timers`` and ``consensus``. A subsystem receives only earlier ones, and reaches a
later one by announcing an event (``kvnode.server.replication.replica.events``).

Periodic work has three rates: ``tick`` on every tick, ``sweep`` on every fifth, and ``maintain`` about once a
second. To add a component, create it in its subsystem, and call it from one of these.
"""
