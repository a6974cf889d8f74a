"""The routes about past changes. ``?history`` and ``?as_of`` are parameters of ``keys.kv``.

=============  ==================================================
``feed``       ``/v1/watch``: every change, as server-sent events
``write_log``  ``/log``: the recent writes under a prefix
``purge``      ``DELETE /history``: erases earlier values
``times``      ``/times``: approximate commit times of indexes
=============  ==================================================
"""
