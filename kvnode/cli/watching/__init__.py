"""Supports the commands that follow a prefix, such as ``exec``, ``sync`` and ``render``.

``prefixes`` selects the keys, ``key_watcher`` waits for changes, and ``templates`` renders files from them.
"""
