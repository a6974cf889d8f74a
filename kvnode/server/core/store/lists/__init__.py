"""Lists that are read through the read cache.

``sources`` and ``service_names`` define their kinds, and ``reading`` reads them.
"""
