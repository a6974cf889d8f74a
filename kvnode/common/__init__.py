"""The code that the server, the command line and the client share. It imports none of them.

The client's own distribution has only the modules that ``packages/client/pyproject.toml`` lists.
"""
