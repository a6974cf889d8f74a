"""The types of the JSON documents that a server builds and the command line reads.

They let mypy check both sides against one declaration. They validate nothing: at run time a document is a
plain dictionary, which keeps the fields that a later version or Consul adds.

- ``acl``: ACL objects, and the explanation of a login.
- ``operator``: autopilot and upgrades.
- ``nodes``: the status of a node. Unlike the others it is a record, which is parsed.
- ``usage``: the usage of keys and clients, quotas and rate limits.
"""
