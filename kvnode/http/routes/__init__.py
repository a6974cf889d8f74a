"""The route handlers, one module per part of the API. ``kvnode.http`` explains how to declare a route.

======================  ====================================================================
``kv``                  Consul's KV API and kvnode's extensions
``kv_parameters``       parses kvnode's extensions of the KV routes
``feed``                the change feed, as server-sent events
``session``, ``txn``    sessions and transactions
``events``              user events, in log order
``catalog``             cluster-wide reads of nodes, services and checks
``registration``        registration of nodes, services and checks
``agent_reads``         reads of this node's services and checks, built by ``agent_lists``
``agent_requests``      directs a request at the node that holds its service or check
``session_placement``   chooses the node of a session that depends on checks
``queries``             prepared queries
``acl``, ``login``      tokens, policies and roles; auth methods and binding rules
``agent``, ``host``     this node's members, metrics, log and host information
``operator``            membership, leadership, autopilot and upgrades
``snapshot``            backup and restore
``health``, ``pods``    health probes, and the status of all pods
``client_limits``       the rate limits of single tokens and addresses
``quotas``              quotas, and the size of the keys under a prefix
``times``               approximate commit times of indexes
``ui``, ``root_key``    the web UI, and ``/`` as a single key
``ui_api``              summaries and permission checks for the web UI
``unsupported``         parts of Consul's API that kvnode does not implement
======================  ====================================================================

``table`` collects the routes of all modules.
"""
