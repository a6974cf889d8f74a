"""Help for the operator after a failure.

``advice`` explains fatal errors. ``disaster_recovery`` and ``recovery_probe`` implement ``kvnode operator
recover`` and ``reinstate``.
"""
