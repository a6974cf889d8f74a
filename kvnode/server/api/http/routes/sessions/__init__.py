"""The routes under ``/v1/session``. Locks are acquired and released through ``keys.kv``.

=====================  ====================================================
``session``            creates, renews, reads and destroys sessions
``lock_list``          lists the held keys
``semaphores``         tells the holders of a semaphore from its waiters
``session_creators``   reveals who created a session
``session_ids``        parses session IDs
``session_placement``  chooses the node of a session that depends on checks
=====================  ====================================================
"""
