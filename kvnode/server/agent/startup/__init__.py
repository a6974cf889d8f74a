"""The steps before a node serves.

``bootstrap`` decides whether the node may bootstrap a cluster, ``heal_corruption`` quarantines corrupt data,
``file_limit`` divides the file descriptors, ``startup_probe`` serves health probes while data is opened, and
``wait_for_space`` waits for a full volume. ``preflight`` runs the checks of a start without a node.
``stored_name`` lets a recreated container keep its name, and ``visitor`` queries other nodes for these steps.
``copy_check``, ``original_search`` and ``copy_marker`` stop a node on a copied volume.
``early_connection`` carries a request that arrives meanwhile over to the HTTP server.
"""
