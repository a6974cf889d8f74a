"""The routes for the operators of a cluster.

===================  ==============================================================================
``agent``            ``/v1/status``, and this node's members, metrics, log and ``host`` information
``operator``         membership, leadership, autopilot and upgrades
``snapshot``         backup and restore
``probes``           the node's own health probes
``pods``             the status of all pods
``pod_comparison``   the pods whose settings differ from the others'
``member_settings``  the settings in effect on every member
``usage``            the load by token and by address
``client_limits``    the rate limits of single tokens and addresses
===================  ==============================================================================
"""
