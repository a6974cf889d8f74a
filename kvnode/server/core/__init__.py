"""The core logic: ``raft`` orders the writes, and ``store`` applies them, without any I/O."""
