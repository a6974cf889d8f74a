"""The leader's choice of the changes to retain beyond the window, and of those to evict (decision 0019).

``policy`` plans each trim. ``admission`` chooses among the writes that leave the window, and ``eviction``
among the retained ones. Both use the order of ``subtrees``: the subtree that uses the most gives way first.
``expiry`` chooses the values that are too old to keep, and ``sweeps`` decides when they leave the files.

The plan is only advice to ``TrimHistory``, so this package can change without a feature level. It reads the
live store in steps, and a plan that has become outdated meanwhile does no harm.
"""
