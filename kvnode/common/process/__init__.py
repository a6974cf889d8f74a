"""Logging, signal handling, imports, the event loop and build information of the kvnode process."""
