"""Logging, signal handling and build information of the kvnode process."""
