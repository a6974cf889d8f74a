"""Supports the ``kvnode acl`` commands and ``kvnode login``.

``objects`` reads and writes ACL objects, ``grants`` links them, and ``text`` formats them. For ``acl apply``,
``file`` reads the document, ``reconciler`` applies it, and ``dry_run`` predicts the writes.
``browser_login``, ``login_text`` and ``login_advice`` concern auth methods.
"""
