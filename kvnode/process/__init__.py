"""Logging, signal handling, the event loop and build information of the kvnode process."""
