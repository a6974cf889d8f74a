"""Finds out what an upgrade to this version would do to a node and its clients, without changing anything.

``facts`` collects its input from ``node_settings``, ``cluster_state`` and ``peers``, or in the chart's Job
from ``helm_release``. ``checks`` and ``lockouts`` turn that into the ``remarks`` of the upgrade check.
``steps`` declares what each feature level changes, for that check and for ``finalize``.

A check blocks an upgrade only with evidence. Anything else is undecided and passes, because the upgrade may
be what repairs the cluster.
"""
