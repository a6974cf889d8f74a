"""The routes that read and write keys.

=================  ==================================================================
``kv``             ``/v1/kv`` and ``/kv``
``kv_parameters``  kvnode's extensions: TTLs, counters, copy and move, and pagination
``preconditions``  ``If-Match`` and ``If-None-Match``
``txn``            ``/v1/txn``
``batch``          ``/batch``: thousands of keys in one atomic write
``applied``        ``/applied``: the record from which a plan detects drift
``search``         ``/search``, and the search in earlier values
``sensitive``      the marks of keys whose values are not displayed
``quotas``         quotas, and the size of the keys under a prefix
=================  ==================================================================
"""
