"""The process of one node: builds every component, starts them in order and stops them in reverse.

``main`` starts the process, ``agent`` wires the components together, and ``process`` handles signals
and fatal errors. ``settings`` derives the values that depend on the machine. The other modules are
tasks of the local process that take no part in consensus:

- At startup: ``bootstrap`` decides whether the node may bootstrap a cluster, ``heal_corruption``
  quarantines corrupt data, ``file_limit`` divides the file descriptors, ``startup_probe`` serves health
  probes while data is opened, and ``wait_for_space`` waits for a full volume.
- While the node runs: ``security`` (certificates and the peer secret), ``acl_gaps``,
  ``catalog_entry``, ``configured_services``, ``checks``, ``leader_label``, ``outage``,
  ``kubernetes_services``, ``change_times``, ``takeover``, ``loop_monitor`` and ``metrics``.
- After a failure: ``advice`` explains fatal errors, and ``disaster_recovery`` implements ``kvnode
  operator recover``.

Each component receives its dependencies through its constructor, and none of them imports ``agent``.
"""

from kvnode.agent.main import run_agent

__all__ = ["run_agent"]
