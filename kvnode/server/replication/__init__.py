"""Replication and I/O: ``replica`` connects the core logic to the disk, the peers and the clock."""
