"""Supports the commands that follow a prefix, such as ``exec``, ``sync`` and ``render``.

``prefixes`` selects the keys, ``key_watcher`` waits for changes, ``key_groups`` lets many keys share its
queries, and ``templates`` renders files from them.
"""
