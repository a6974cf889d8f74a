"""Finds out what an upgrade to this version would do to a node and its clients, without changing anything.

The facts come from ``node_settings`` and ``cluster_state``, or in the chart's Job from ``helm_release``.
``checks`` turns them into the ``remarks`` of ``kvnode operator upgrade check``. ``steps`` declares what each
release has changed, for that command and for ``finalize``.

A check blocks an upgrade only with evidence. Anything else is undecided and passes, because the upgrade may
be what repairs the cluster.
"""
