"""The routes for browsers.

===============  ===================================
``ui``           the web UI's files
``ui_api``       its summaries and permission checks
``ui_overview``  its diagnosis and graphs
``root_key``     ``/`` as a single key
===============  ===================================
"""
