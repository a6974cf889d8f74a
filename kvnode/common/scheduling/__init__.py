"""Runs long work in slices, so that it never stalls the event loop (RC-69).

- ``steps`` defines how such work is written: as a generator that yields None after each short step and
  returns its result. It also has the two functions that run one slice: ``run_slice`` for a generator and
  ``drain`` for a queue of small items. It needs no clock and no event loop, so the store can import it.
- ``budget`` decides when a slice ends. ``TimeBudget`` is a budget per loop iteration, and ``deadline``
  is a budget for a single slice. ``WorkQueue`` drives generators from one iteration to the next.
- ``budget_table`` lists the time budget of every kind of work.
- ``fair_budget`` queues work for memory or another limited resource, fairly among clients.
- ``round_robin`` and ``turns`` are queues in which clients take turns.
- ``alarm`` is one timer for the earliest of many deadlines.
- ``expiring`` is a bounded map whose entries expire.
- ``tasks`` runs asyncio tasks for the duration of a block, and cancels them.

Only work on the store bypasses ``WorkQueue``, because the Raft cycle decides when its next slice runs.
"""
