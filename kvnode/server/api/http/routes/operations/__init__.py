"""The routes for the operators of a cluster.

===================  ==============================================================================
``agent``            ``/v1/status``, and this node's members, metrics, log and ``host`` information
``operator``         membership, leadership, autopilot and upgrades
``snapshot``         backup and restore
``probes``           the node's own health probes
``pods``             the status of all nodes
``node_comparison``  the nodes whose settings differ from the others'
``member_settings``  the settings in effect on every member
``usage``            the load by token and by address
``client_limits``    the rate limits of single tokens and addresses
===================  ==============================================================================
"""
