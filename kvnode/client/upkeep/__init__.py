"""Supports the long-lived objects: locks, sessions, registrations and live configurations.

``watching`` follows a resource with blocking queries, and ``loop_monitor`` stops renewals when the
application's event loop has stopped. ``config_copy`` keeps a configuration on disk, and ``shared_instance``
coordinates processes that register the same instance.
"""
