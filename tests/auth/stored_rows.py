"""Writes ACL objects without the validation of the HTTP API."""

from __future__ import annotations


def apply(acl_client, command) -> None:
    replica = acl_client.node.replica
    replica.store.apply_batch([(replica.next_index, command)])
    replica.next_index += 1
