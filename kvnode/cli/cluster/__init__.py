"""Supports the commands that operate a cluster.

``diagnosis`` collects its state for ``status``, ``log_stream`` follows a node's log, and ``quotas`` reads and
writes quotas. ``limits`` does the same for the rate limits of clients. ``stability`` reads the changes
of checks for ``health``.
"""
