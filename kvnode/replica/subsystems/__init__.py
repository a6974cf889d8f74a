"""The six parts of a ``Replica``. Each builds its components, and runs their periodic work.

In the order in which they are built: ``watchers``, ``requests``, ``membership``, ``storage``, ``timers`` and
``dispatch``. A subsystem receives the earlier ones. If it needs a later one, it receives a callback.

Periodic work has three rates: ``tick`` on every tick, ``sweep`` on every fifth, and ``maintain`` about once a
second. To add a component, create it in its subsystem, and call it from one of these.
"""
