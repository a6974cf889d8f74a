"""The routes of service discovery.

==================  =================================================================
``registration``    registration of nodes, services and checks
``catalog_reads``   ``/v1/catalog`` and ``/v1/health``
``health_changes``  when the checks of each instance last changed
``agent_reads``     reads of an agent's services and checks, built by ``agent_lists``
``agent_requests``  directs a request at the node that holds its service or check
``queries``         prepared queries
``events``          user events, in log order
==================  =================================================================
"""
