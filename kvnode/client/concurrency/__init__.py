"""Runs the client's coroutines, with or without an event loop.

The coroutines wait only through ``runtime``, which uses asyncio or, for ``SyncKvnodeClient``, a blocking
``scope`` in the calling thread. ``background`` owns the process's event loop for renewals, heartbeats and
watches, and ``callbacks`` calls the application's functions.
"""
